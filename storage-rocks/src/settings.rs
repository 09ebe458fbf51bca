//! The options of the two RocksDBs, and how they share the store's memory.
//!
//! ```text
//!   log     write buffers 15/128, even while flushes lag
//!   tables  write buffers 1/2 · block cache 1/4
//!   tables  1/8 for write buffers that exceed their budget while flushes lag
//! ```

use rocksdb::{BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, Options};
use rustix::process::{Resource, getrlimit};

use crate::file_sizes::Background;

/// The column family of the log's entries. It is separate from the marks because every batch overwrites the marks: all
/// files would overlap, and each compaction would rewrite the whole log.
pub(crate) const ENTRIES: &str = "entries";
/// RocksDB's default column family. In the log it contains the marks and the slot states.
pub(crate) const DEFAULT: &str = "default";

/// The default memory budget of a store for write buffers and block caches, in bytes.
pub const MEMORY_BYTES_DEFAULT: usize = 32 << 20;
/// The number of write buffers that share a budget. Column families with small records never fill their buffer;
/// families with large records fill two, one of which is being flushed.
const BUFFERS: usize = 2;
/// The maximum number of write buffers of each column family of the log. They hold no large entries, so they are small.
const LOG_BUFFERS_MAX: i32 = 3;
/// RocksDB begins a new file of the write-ahead log at this size. A trim frees only whole files of the archive, and a
/// start copies the current file.
const LOG_WAL_BYTES_MAX: u64 = 8 << 20;
const FILE_BYTES: u64 = 64 << 20;
/// Values of at least this size are stored in separate blob files, which compaction does not rewrite. Without them,
/// compaction wrote three times as much as was put, in a workload that put 16 KiB values and deleted old values.
const SEPARATE_VALUE_BYTES_MIN: u64 = 1 << 10;
/// The size of a blob file. One such file must fit into the reserve, so that it can be rewritten on a full disk.
const VALUE_FILE_BYTES: u64 = 32 << 20;

/// The maximum number of open databases: the log, the tables, and the tables of a snapshot that is being installed.
const DATABASES_MAX: u64 = 3;
/// The maximum number of files that one database keeps open.
const DATABASE_FILES_MAX: u64 = 512;

/// Background writes are synced in steps of this size. Syncing a whole file at its end delays the log's next sync: the
/// 99th percentile of put latency was 50% higher.
const BYTES_PER_SYNC: u64 = 1 << 20;

/// Returns the maximum number of files that the store keeps open.
pub fn open_files_max() -> u64 {
    DATABASES_MAX * database_files_max()
}

/// Returns the open-file limit for one database. Even if the process has a low limit, three databases leave more than
/// half of it for other uses.
fn database_files_max() -> u64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 8).min(DATABASE_FILES_MAX)
}

fn common() -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_max_background_jobs(2);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    // The cast is exact: at most DATABASE_FILES_MAX.
    options.set_max_open_files(database_files_max() as i32);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_allow_concurrent_memtable_write(false);
    // Flush all column families together, so that the files contain the state after some batch.
    options.set_atomic_flush(true);
    options
}

/// Returns the options for reading the log's database. `PointInTime` ends replay at the first damage and silently drops
/// the rest; [`recovery_check`](crate::recovery_check) then detects missing batches before anything is changed. The
/// stricter modes are unsuitable: `AbsoluteConsistency` rejects every torn tail, and `TolerateCorruptedTailRecords`
/// rejects a torn tail of full length with wrong bytes, which a power failure leaves if blocks are written out of
/// order.
pub(crate) fn log_read_only() -> Options {
    let mut options = common();
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // `wal` does not read the format of recycled files.
    options.set_recycle_log_file_num(0);
    options.set_track_and_verify_wals_in_manifest(true);
    options
}

/// Returns the options for opening the log for writing. Options that affect recovery belong in [`log_read_only`],
/// because the check must see the database exactly as this open does.
pub(crate) fn log_open() -> Options {
    let mut options = log_read_only();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_total_wal_size(LOG_WAL_BYTES_MAX);
    options
}

/// Returns the column families of the log. They are not compacted until the store has been opened.
pub(crate) fn log_families(memory_bytes: usize) -> [ColumnFamilyDescriptor; 2] {
    let mut marks = family(memory_bytes / 128);
    marks.set_max_write_buffer_number(LOG_BUFFERS_MAX);
    marks.set_disable_auto_compactions(true);
    marks.set_compression_type(DBCompressionType::None);
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_size(32 << 10);
    // A block is rarely read twice, and a cache would hide its damage from the scrub.
    blocks.disable_cache();
    marks.set_block_based_table_factory(&blocks);
    let mut entries = family(memory_bytes / 32);
    entries.set_max_write_buffer_number(LOG_BUFFERS_MAX);
    entries.set_disable_auto_compactions(true);
    // Entries are trimmed soon, and compressing them took more time than writing the larger files.
    entries.set_compression_type(DBCompressionType::None);
    entries.set_block_based_table_factory(&blocks);
    [ColumnFamilyDescriptor::new(DEFAULT, marks), ColumnFamilyDescriptor::new(ENTRIES, entries)]
}

pub(crate) fn tables_open(memory_bytes: usize) -> Options {
    let mut options = common();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_db_write_buffer_size(memory_bytes / 2);
    // A start and a list read blob files in order, which the kernel's read-ahead makes fast.
    options.set_advise_random_on_open(false);
    options
}

pub(crate) fn table_families<N: AsRef<str>>(
    names: &[N],
    memory_bytes: usize,
    background: Background,
) -> Vec<ColumnFamilyDescriptor> {
    // Blob files have no cache here: the kernel caches them, and a list would only pay for filling a cache.
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(memory_bytes / 4));
    blocks.set_bloom_filter(10.0, false);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let describe = |name: &N| {
        let mut table = family(memory_bytes / 2 / BUFFERS);
        table.set_block_based_table_factory(&blocks);
        table.set_enable_blob_files(true);
        table.set_min_blob_size(SEPARATE_VALUE_BYTES_MIN);
        table.set_blob_compression_type(DBCompressionType::Lz4);
        table.set_enable_blob_gc(true);
        table.set_blob_file_size(VALUE_FILE_BYTES);
        table.set_blob_gc_age_cutoff(background.age_cutoff());
        table.set_disable_auto_compactions(background == Background::Nothing);
        table.set_blob_gc_force_threshold(0.5);
        ColumnFamilyDescriptor::new(name.as_ref(), table)
    };
    names.iter().map(describe).collect()
}

fn family(buffer_bytes: usize) -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(buffer_bytes);
    options.set_max_write_buffer_number(4);
    options.set_target_file_size_base(FILE_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    options
}
