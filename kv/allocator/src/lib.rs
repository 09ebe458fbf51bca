//! The allocator of every program that links this crate, and its settings.
//!
//! The allocation functions are compiled in the crate that names the allocator, and the profile `dev` does not optimise
//! `kv-service`.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Under load, a node keeps more memory with several arenas, and with the default of ten seconds until free pages are
/// returned. On Apple's systems, jemalloc's symbols have a prefix.
#[allow(unsafe_code, reason = "jemalloc declares this symbol as weak, so that a program can define it")]
#[cfg_attr(not(target_vendor = "apple"), unsafe(export_name = "malloc_conf"))]
#[cfg_attr(target_vendor = "apple", unsafe(export_name = "_rjem_malloc_conf"))]
#[used]
static SETTINGS: &[u8; 30] = b"narenas:1,dirty_decay_ms:1000\0";
