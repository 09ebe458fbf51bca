//! The formats of the library's entries.
//!
//! A node proposes only the latest format. It executes an entry by the rules of that entry's format, so a log of any
//! release replays with the results that it had.

/// The layout of an entry's commands, and the rules by which they are executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// One command in each entry. Commands and records are MessagePack.
    First = 1,
    /// [Batches](super::batch), and the exact [encoding](super::encoding).
    Second = 2,
    /// A batch describes its proposer, and no reply is dropped to save memory.
    #[default]
    Third = 3,
}

/// An envelope has no field for the format. In the first format, its version is that of its command. This bit marks a
/// batch instead, whose commands have their own versions. The header of the tables may have the bit too.
const BATCH_BIT: u32 = 1 << 31;

impl Format {
    /// The highest version that a state machine can have.
    pub(super) const VERSION_MAX: u32 = BATCH_BIT - 1;

    /// The version of an envelope in the latest format.
    pub(crate) const LATEST_MARK: u32 = BATCH_BIT + 1;

    /// Returns the format of an envelope with this version.
    pub(crate) fn of(version: u32) -> Format {
        match version {
            ..BATCH_BIT => Format::First,
            BATCH_BIT => Format::Second,
            _ => Format::Third,
        }
    }
}
