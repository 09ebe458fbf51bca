//! The alarms that an admin raises through etcd's API.

use serde::{Deserialize, Serialize};

/// The maximum number of alarms that are raised at once.
pub const ALARMS_MAX: usize = 256;

/// What an alarm rejects. A later kind rejects more than an earlier kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// Rejects puts, appends and new leases.
    NoSpace,
    /// Also rejects deletes, compactions and revocations.
    Corrupt,
}

impl AlarmKind {
    /// Returns the name that etcd's tools print.
    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        }
    }
}

/// An alarm, which affects every node until an admin clears it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberAlarm {
    /// What the alarm rejects.
    pub kind: AlarmKind,
    /// The member id that the admin has given. As in etcd, it is only a label, and need not belong to a member.
    pub member: u64,
}
