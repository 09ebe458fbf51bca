//! Turns the bytes of a user's file into text.
//!
//! A file is UTF-8, unless a byte order mark says that it is UTF-16, as PowerShell writes it. The mark is no part of the text.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;

/// Why a text cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The source has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The bytes have another encoding, or are no text.
    #[error("line {line} is not UTF-8 text; save it as UTF-8")]
    Encoding {
        /// The number of the first such line, counted from 1.
        line: usize,
    },
}

/// Returns the text of `source` as UTF-8. Invalid UTF-8 passes unchanged, so that the next reader can refuse it.
pub fn decode(source: impl Read) -> impl BufRead {
    BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source))
}

/// Works like [`decode`] for a text in memory, such as the body of a request. Copies nothing if there is no byte order mark.
pub fn decode_slice(bytes: &[u8]) -> Cow<'_, [u8]> {
    let mut text = Vec::new();
    let is_decoded = Encoding::for_bom(bytes).is_some() && decode(bytes).read_to_end(&mut text).is_ok();
    if is_decoded { text.into() } else { bytes.into() }
}

/// Returns each line of `source` as soon as it is complete, without its line break.
pub fn lines(source: impl Read) -> impl Iterator<Item = Result<String, TextError>> {
    decode(source).split(b'\n').zip(1..).map(|(bytes, line)| {
        // UTF-16 without a mark would pass as UTF-8 with a NUL beside each letter.
        let text = String::from_utf8(bytes?).ok().filter(|text| !text.contains('\0'));
        Ok(text.ok_or(TextError::Encoding { line })?.trim_end_matches('\r').to_owned())
    })
}

/// Reads all [`lines`] of `source`, and joins them with line feeds.
///
/// # Errors
/// The error of the first line that cannot be read.
pub fn read(source: impl Read) -> Result<String, TextError> {
    Ok(lines(source).collect::<Result<Vec<_>, _>>()?.join("\n"))
}

/// Works like [`read`] for a file.
///
/// # Errors
/// [`TextError::Io`] if the file cannot be opened, and the errors of [`read`].
pub fn read_file(path: impl AsRef<Path>) -> Result<String, TextError> {
    read(File::open(path)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        for text in ["Grüße\n\nb", "Grüße\n\nb\n", "Grüße\r\n\r\nb\r\n", "Grüße\r\n\r\nb\r"] {
            let marked = format!("\u{feff}{text}");
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
            let files: [Vec<u8>; 4] =
                [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
            for bytes in files {
                assert_eq!(read(&bytes[..]).unwrap(), "Grüße\n\nb", "{bytes:?}");
                assert_eq!(decode_slice(&bytes), text.as_bytes());
            }
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        for (bytes, expected) in [(&b"a\nM\xfcnchen"[..], 2), (b"\xef\xbb\xbf\xfc", 1), (b"a\0b\0", 1)] {
            assert!(matches!(read(bytes), Err(TextError::Encoding { line }) if line == expected), "{bytes:?}");
        }
    }
}
