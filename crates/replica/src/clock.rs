//! The monotonic clock that the driver passes to the engine.

use consensus_api::MonoTime;

/// Reads a clock that advances while the operating system is suspended: after a suspension, a leader must
/// see that its election timeout has passed. A hypervisor can stop this clock, so leases (`engine_core::lease`) are not
/// safe on a virtual machine that may be paused.
#[cfg(not(target_family = "wasm"))]
pub fn now() -> MonoTime {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(not(target_vendor = "apple"))]
    let reading = clock_gettime(ClockId::Boottime);
    // Unlike on Linux, this clock includes the time asleep.
    #[cfg(target_vendor = "apple")]
    let reading = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(reading.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(reading.tv_nsec).unwrap_or(0);
    MonoTime::from_micros(seconds * 1_000_000 + nanos / 1_000)
}

/// Panics. WebAssembly has no clock, so it runs only the simulator, which has virtual time and no driver.
#[cfg(target_family = "wasm")]
pub fn now() -> MonoTime {
    panic!("WebAssembly has no clock; run the engine in the simulator instead of the driver")
}
