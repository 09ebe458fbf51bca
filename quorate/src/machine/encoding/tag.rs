//! The bytes of the second format. Each value begins with a tag, and a tag below 128 is that number itself.
//!
//! Values have the shapes that they have in JSON, because serde's `tag`, `untagged` and `flatten` expect those: a struct
//! is a map, a newtype is its content, a unit variant is its name, and any other variant is a map with one entry. The
//! format claims to be human-readable for the same reason: serde's buffer for those attributes always does, so a type
//! such as `SocketAddr` would write its compact form, and then expect its text.

use std::fmt::Display;

/// Precedes the outermost value. MessagePack never uses this byte.
pub(super) const BEGIN: u8 = 0xc1;

pub(super) const UNIT: u8 = 0x80;
pub(super) const NONE: u8 = 0x81;
/// Precedes only `UNIT`, `NONE` and `SOME`. Any other `Some` is its content, so a new build can make a field optional.
pub(super) const SOME: u8 = 0x82;
pub(super) const FALSE: u8 = 0x83;
pub(super) const TRUE: u8 = 0x84;
/// The number follows in LEB128.
pub(super) const UNSIGNED: u8 = 0x85;
/// The complement of the number follows in LEB128.
pub(super) const NEGATIVE: u8 = 0x86;
/// The bits follow, little endian.
pub(super) const F32: u8 = 0x87;
pub(super) const F64: u8 = 0x88;
/// The length in LEB128 and the bytes follow.
pub(super) const STRING: u8 = 0x89;
pub(super) const BYTES: u8 = 0x8a;
/// The items follow, or the keys and values in turn, until `END`. Without a length, a flattened map needs no buffer.
pub(super) const SEQUENCE: u8 = 0x8b;
pub(super) const MAP: u8 = 0x8c;
pub(super) const END: u8 = 0x8d;

/// The maximum nesting of any value.
pub(super) const DEPTH_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Error(Box<str>);

impl Error {
    #[cold]
    pub(super) fn new(message: impl Display) -> Error {
        Error(message.to_string().into())
    }

    pub(super) fn too_deep(depth_max: usize) -> Error {
        Error::new(format_args!("it is nested more than {depth_max} levels deep"))
    }
}

impl serde::ser::Error for Error {
    fn custom<T: Display>(message: T) -> Error {
        Error::new(message)
    }
}

impl serde::de::Error for Error {
    fn custom<T: Display>(message: T) -> Error {
        Error::new(message)
    }
}
