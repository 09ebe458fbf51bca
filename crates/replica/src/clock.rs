//! The monotonic clock that the driver passes to the engine.

use consensus_api::MonoTime;

/// Reads a clock that advances while the operating system is suspended: after a suspension, a leader must
/// see that its election timeout has passed. A hypervisor can stop this clock, so leases (`engine_core::lease`) are not
/// safe on a virtual machine that may be paused.
pub fn now() -> MonoTime {
    MonoTime::default() + runtime::time::since_boot()
}
