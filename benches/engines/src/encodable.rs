//! [`Encodable`]: the codec behind a trait object, because every engine has its own type of messages.

use std::hint::black_box;

use bytes::Bytes;
use consensus_api::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value for the bench `codec`.
pub trait Encodable {
    /// Encodes this value.
    fn encoded(&self) -> Bytes;

    /// Decodes a value of this type, with copies of its byte strings, and drops it.
    fn decode_copied(&self, encoded: &Bytes);

    /// Decodes a value of this type, whose byte strings share the buffer, and drops it.
    fn decode_shared(&self, encoded: &Bytes);
}

impl<T: Serialize + DeserializeOwned> Encodable for T {
    fn encoded(&self) -> Bytes {
        codec::encode(self).unwrap()
    }

    fn decode_copied(&self, encoded: &Bytes) {
        black_box(codec::decode::<T>(encoded).unwrap());
    }

    fn decode_shared(&self, encoded: &Bytes) {
        black_box(codec::decode_shared::<T>(encoded).unwrap());
    }
}
