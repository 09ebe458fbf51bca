//! The user's name at the start of a token.
//!
//! A token travels in a header, and dots and colons separate its parts. A name with other characters than letters,
//! digits, `-` and `_` is therefore written as `~` and its base64.

use std::borrow::Cow;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use kv_api::Secret;

/// Returns the form in which a token contains the user's name.
pub(super) fn encode(user: &str) -> Cow<'_, str> {
    let is_plain = user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_plain { user.into() } else { format!("~{}", BASE64.encode(user)).into() }
}

/// Returns the name that a token claims. For a malformed token it returns the empty name, which no user has.
pub(super) fn user_in(token: &Secret) -> Cow<'_, str> {
    let name = token.0.split_once('.').map_or("", |(name, _)| name);
    let Some(encoded) = name.strip_prefix('~') else { return name.into() };
    BASE64.decode(encoded).ok().and_then(|name| String::from_utf8(name).ok()).unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_survives_in_a_token() {
        for name in ["ada", "A_b-1", "a.b", "a:b", "~YWRh", " \u{e4}\n\0"] {
            let encoded = encode(name);
            assert!(encoded.bytes().all(|byte| byte.is_ascii_graphic() && !b".:".contains(&byte)), "{encoded}");
            assert_eq!(user_in(&Secret(format!("{encoded}.secret"))), name);
        }
    }
}
