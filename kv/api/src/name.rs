//! The names of users and of named roles, which may contain any character.

use std::fmt;

/// The maximum length of the name of a user or a named role, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// Shows the name of a user or a named role in a log, a list or an error. An unusual name is quoted and escaped, so
/// that it can neither control a terminal nor pass for the text around it. A name over the limit is truncated.
#[derive(Clone, Copy, Debug)]
pub struct ShownName<'a>(pub &'a str);

impl fmt::Display for ShownName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@/".contains(&byte);
        if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
            return f.write_str(name);
        }
        let cut = name.char_indices().nth(NAME_BYTES_MAX).map_or(name.len(), |(at, _)| at);
        write!(f, "'{}'{}", name[..cut].escape_debug(), if cut < name.len() { "..." } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusual_name_is_quoted_escaped_and_bounded() {
        for (name, shown) in [
            ("system:App_1", "system:App_1"),
            ("", "''"),
            ("a' b\t\n\x1b\u{202e}\u{e4}", "'a\\' b\\t\\n\\u{1b}\\u{202e}\u{e4}'"),
        ] {
            assert_eq!(ShownName(name).to_string(), shown);
        }
        assert_eq!(ShownName(&"x".repeat(9999)).to_string(), format!("'{}'...", "x".repeat(NAME_BYTES_MAX)));
    }
}
