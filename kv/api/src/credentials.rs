//! Passwords and tokens.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// A password or a token. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

/// A password or token that identifies a client. It takes precedence over the name in the client's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    /// A user name and password, sent over HTTP with the `Basic` scheme.
    Password {
        /// The name of the user. Over HTTP it must not contain a colon (RFC 7617 §2); such a user needs a token.
        user: String,
        /// The password, in plain text.
        password: Secret,
    },
    /// A token, sent over HTTP with the `Bearer` scheme.
    Token(Secret),
}

impl Credentials {
    /// Creates credentials from a user name and a password.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Credentials {
        Credentials::Password { user: user.into(), password: Secret(password.into()) }
    }

    /// Creates credentials from a token that `kv-service user token` printed. Surrounding white space is ignored, and so is the
    /// byte order mark of a file that the token was read from.
    pub fn token(token: impl AsRef<str>) -> Credentials {
        Credentials::Token(Secret(token.as_ref().trim_start_matches('\u{feff}').trim().to_owned()))
    }

    /// Returns the value of the `Authorization` header (RFC 7617, RFC 6750 §2.1).
    pub fn to_header(&self) -> String {
        match self {
            Credentials::Password { user, password } => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{}", password.0)))
            }
            Credentials::Token(token) => format!("Bearer {}", token.0),
        }
    }

    /// Parses the value of an `Authorization` header. Returns `None` if it is invalid or uses another scheme.
    pub fn from_header(value: &str) -> Option<Credentials> {
        let (scheme, rest) = value.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Credentials::token(rest));
        }
        let text = String::from_utf8(STANDARD.decode(rest.trim()).ok()?).ok()?;
        let (user, password) = text.split_once(':')?;
        scheme.eq_ignore_ascii_case("basic").then(|| Credentials::password(user, password))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_survive_the_header_and_are_never_printed() {
        for credentials in [Credentials::password("ada", "hidden: \u{e4}"), Credentials::token("ada.hidden\n")] {
            assert!(!format!("{credentials:?}").contains("hidden"));
            assert_eq!(Credentials::from_header(&credentials.to_header()), Some(credentials));
        }
        assert_eq!(Credentials::from_header("basic YTpi"), Some(Credentials::password("a", "b")));
        for invalid in ["", "Basic", "Basic !", "Basic YQ==", "Digest YTpi"] {
            assert_eq!(Credentials::from_header(invalid), None, "{invalid}");
        }
    }
}
