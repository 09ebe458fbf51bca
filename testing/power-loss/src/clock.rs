//! Steps the wall clock of a process that has this library preloaded. As with a real step, monotonic clocks are not
//! affected.
//!
//! The offset is the target of a symbolic link, which one system call reads without allocating.

#![allow(unsafe_code)]

use std::ffi::{CStr, OsString};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::{fs, io, mem};

use libc::{c_int, c_void, clockid_t, pthread_cond_t, pthread_mutex_t, timespec, timeval};

const LINK: &CStr = c"POWER_LOSS_CLOCK";
/// A deadline above this value must refer to the wall clock, because no machine has been up for 30 years.
const UPTIME_SECONDS_MAX: i64 = 1_000_000_000;

/// The wall clock of the processes that are started with its [`environment`](Clock::environment) and the library.
#[derive(Debug)]
pub struct Clock {
    link: PathBuf,
}

impl Clock {
    /// Creates a clock that stores its offset at the absolute path `link`. The offset is zero while the link does not
    /// exist.
    pub fn at(link: PathBuf) -> Clock {
        Clock { link }
    }

    /// Returns the environment variable that makes a process with the preloaded library use this clock.
    pub fn environment(&self) -> (&'static str, OsString) {
        (LINK.to_str().unwrap_or_default(), self.link.clone().into())
    }

    /// Sets the clock `seconds` ahead of the machine's clock, or behind it if `seconds` is negative. This also affects
    /// running processes.
    ///
    /// # Errors
    /// Fails if the symbolic link cannot be replaced.
    pub fn set_offset(&self, seconds: i64) -> io::Result<()> {
        let next = self.link.with_extension("new");
        std::os::unix::fs::symlink(seconds.to_string(), &next)?;
        fs::rename(next, &self.link)
    }
}

fn offset_seconds() -> i64 {
    let mut text = [0_u8; 24];
    // SAFETY: both strings are null-terminated, `text` has the given length, and errno is thread-local.
    let length = unsafe {
        let link = libc::getenv(LINK.as_ptr());
        if link.is_null() {
            return 0;
        }
        let errno = *libc::__errno_location();
        let length = libc::readlink(link, text.as_mut_ptr().cast(), text.len());
        *libc::__errno_location() = errno;
        length
    };
    usize::try_from(length).ok().and_then(|length| str::from_utf8(&text[..length]).ok()?.parse().ok()).unwrap_or(0)
}

/// Returns the C library's original function. The caller guarantees that `F` is its type.
unsafe fn original<F: Copy>(cached: &OnceLock<F>, name: &CStr) -> F {
    *cached.get_or_init(|| {
        // SAFETY: the name is null-terminated.
        let function = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
        assert!(!function.is_null(), "the C library has no {name:?}");
        // SAFETY: the caller guarantees that `F` is the type of this function pointer.
        unsafe { mem::transmute_copy(&function) }
    })
}

// SAFETY of all functions below: each has the signature of the C library's function, whose callers guarantee valid
// pointers.

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    static ORIGINAL: OnceLock<unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int> = OnceLock::new();
    let outcome = unsafe { original(&ORIGINAL, c"clock_gettime")(clock, time) };
    if outcome == 0 && matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE) {
        unsafe { (*time).tv_sec += offset_seconds() };
    }
    outcome
}

#[unsafe(no_mangle)]
unsafe extern "C" fn gettimeofday(time: *mut timeval, zone: *mut c_void) -> c_int {
    static ORIGINAL: OnceLock<unsafe extern "C" fn(*mut timeval, *mut c_void) -> c_int> = OnceLock::new();
    let outcome = unsafe { original(&ORIGINAL, c"gettimeofday")(time, zone) };
    if outcome == 0 && !time.is_null() {
        unsafe { (*time).tv_sec += offset_seconds() };
    }
    outcome
}

/// Subtracts the offset from a wall-clock deadline, because the kernel compares the deadline with the machine's clock.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_cond_timedwait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    deadline: *const timespec,
) -> c_int {
    type Function = unsafe extern "C" fn(*mut pthread_cond_t, *mut pthread_mutex_t, *const timespec) -> c_int;
    static ORIGINAL: OnceLock<Function> = OnceLock::new();
    let mut deadline = unsafe { *deadline };
    if deadline.tv_sec > UPTIME_SECONDS_MAX {
        deadline.tv_sec = deadline.tv_sec.saturating_sub(offset_seconds());
    }
    unsafe { original(&ORIGINAL, c"pthread_cond_timedwait")(condition, mutex, &deadline) }
}
