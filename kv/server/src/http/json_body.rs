//! The JSON bodies of requests.

use serde::de::{DeserializeOwned, Error};

/// Parses an object. Serde alone would also fill a struct from an array, by position.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let body = input::text::decode_slice(body);
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(Error::custom("the body is an array; send an object"));
    }
    serde_json::from_slice(&body)
}
