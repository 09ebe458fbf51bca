//! Formats bytes as text, escaped text or hexadecimal.

use std::sync::LazyLock;

/// The maximum number of characters of a value in a table. Longer values are truncated.
const SHOWN_MAX: usize = 60;

/// The escaped form of each byte, and its length. Copying four bytes needs no branch, which random bytes would mispredict.
static ESCAPES: LazyLock<[([u8; 4], usize); 256]> = LazyLock::new(|| {
    std::array::from_fn(|byte| {
        // The cast is exact.
        let mut escaped = (byte as u8).escape_ascii();
        let length = escaped.len();
        (std::array::from_fn(|_| escaped.next().unwrap_or_default()), length)
    })
});

/// Returns UTF-8 text without control characters unchanged, and escapes any other bytes.
pub(crate) fn readable(bytes: &[u8]) -> String {
    text_without(bytes, char::is_control)
}

/// Works like [`readable`], but allows line feeds and tabs in the text.
pub(crate) fn legible(bytes: &[u8]) -> String {
    text_without(bytes, |char| char.is_control() && char != '\n' && char != '\t')
}

fn text_without(bytes: &[u8], escaped: fn(char) -> bool) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(escaped) => text.to_owned(),
        _ => escape(bytes),
    }
}

/// Returns the text of [`escape_ascii`](slice::escape_ascii), without the cost of a formatter.
fn escape(bytes: &[u8]) -> String {
    let (mut text, mut end, escapes) = (vec![0; 4 * bytes.len()], 0, &*ESCAPES);
    for byte in bytes {
        let (escaped, length) = escapes[usize::from(*byte)];
        if let Some(next) = text[end..].first_chunk_mut() {
            *next = escaped;
        }
        end += length;
    }
    text.truncate(end);
    String::from_utf8(text).unwrap_or_else(|_| unreachable!("escapes are ASCII"))
}

/// Formats bytes as lower-case hexadecimal, with two digits per byte and no separators.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Works like [`readable`], but truncates the text to [`SHOWN_MAX`] characters and then appends the length in bytes.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let start = &bytes[..bytes.len().min(SHOWN_MAX * 4)];
    // The cut may split a character, which must not make the text count as binary.
    let is_split = |error: &std::str::Utf8Error| error.error_len().is_none() && start.len() < bytes.len();
    let end = std::str::from_utf8(start).err().filter(is_split).map_or(start.len(), |error| error.valid_up_to());
    let text = readable(&start[..end]);
    let short: String = text.chars().take(SHOWN_MAX).collect();
    if short.len() == text.len() && bytes.len() <= SHOWN_MAX * 4 {
        text
    } else {
        format!("{short}… ({} bytes)", bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_shown_as_it_is_and_bytes_are_escaped() {
        assert_eq!(readable("Grüße".as_bytes()), "Grüße");
        assert_eq!((readable(b"a\xff\n"), legible(b"a\n\tb")), ("a\\xff\\n".to_owned(), "a\n\tb".to_owned()));
    }

    #[test]
    fn each_byte_has_the_escape_of_the_standard_library() {
        let bytes = Vec::from_iter(0..=u8::MAX);
        assert_eq!(readable(&bytes), bytes.escape_ascii().to_string());
    }

    #[test]
    fn a_long_value_is_cut_and_its_length_shown() {
        assert_eq!(shown(b"short"), "short");
        assert!(shown(format!("a{}", "ü".repeat(200)).as_bytes()).starts_with("aüü"));
        assert_eq!(shown(&[b'a'; 1000]), format!("{}… (1000 bytes)", "a".repeat(SHOWN_MAX)));
    }
}
