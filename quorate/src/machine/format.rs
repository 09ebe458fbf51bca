//! The versions of what the library writes around and for a program's values.
//!
//! A new cluster begins with the latest format. A cluster of version 0.1.0 keeps the first format until all members
//! have reported the second, and the first entry in that format makes the change permanent.

/// A version of the library's entries, tables and [encoding](super::encoding).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// MessagePack, and one command in each entry.
    First = 1,
    /// The exact encoding, and [batches](super::batch).
    #[default]
    Second = 2,
}

/// Entries and tables have no field for the format, so it is the highest bit of the state machine's version. A build
/// that knows only the first format then halts before them, as it does for any version that is too new.
const SECOND_BIT: u32 = 1 << 31;

impl Format {
    /// The highest version that a state machine can have.
    pub(super) const VERSION_MAX: u32 = SECOND_BIT - 1;

    pub(crate) fn pack(self, version: u32) -> u32 {
        if self == Format::Second { version | SECOND_BIT } else { version }
    }

    pub(crate) fn unpack(stored: u32) -> (Format, u32) {
        (if stored & SECOND_BIT == 0 { Format::First } else { Format::Second }, stored & Format::VERSION_MAX)
    }
}
