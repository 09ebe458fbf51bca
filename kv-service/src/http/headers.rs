//! Strict parsing of request headers that have a single value. For `If-Match` and `If-None-Match` see
//! [`super::conditions`].

use hyper::HeaderMap;

use super::errors::ApiError;

/// Returns the text of a header.
pub(super) fn single<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, ApiError> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(value), None) => match value.to_str() {
            Ok(text) => Ok(Some(text.trim())),
            Err(_) => Err(ApiError::bad_input(format!("invalid header {name}; use plain text"))),
        },
        (Some(_), Some(_)) => Err(ApiError::bad_input(format!("header {name} occurs twice; send it once"))),
    }
}

pub(super) fn number(headers: &HeaderMap, name: &str) -> Result<Option<u64>, ApiError> {
    let Some(text) = single(headers, name)? else { return Ok(None) };
    whole(text).map(Some).ok_or_else(|| ApiError::bad_input(format!("invalid header {name}; use a whole number")))
}

/// Parses a number that consists of digits only. `parse` alone would accept a sign.
pub(super) fn whole(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}
