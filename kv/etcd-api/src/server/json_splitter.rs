//! Splits a stream of JSON text into its messages. Each byte is examined once, however small the chunks are.
//!
//! The splitter only tracks strings and brackets. The parser rejects a message that is invalid in any other way.

use bytes::{Buf, Bytes, BytesMut};

use super::STREAMED_BYTES_MAX;
use crate::Error;

#[derive(Default)]
pub(super) struct JsonSplitter {
    /// The text from the start of the next message on.
    text: BytesMut,
    scanned_bytes: usize,
    /// The number of brackets that are open after the scanned bytes.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonSplitter {
    pub(super) fn push(&mut self, chunk: &[u8]) {
        // Within a message, the bytes of a byte order mark belong to a string.
        let chunk = if self.is_empty() { input::text::decode_slice(chunk) } else { chunk.into() };
        self.text.extend_from_slice(&chunk);
    }

    /// Returns whether no message has begun. Call it after [`JsonSplitter::next_message`] has returned `None`.
    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns the text of the next message, or `None` if the message is still incomplete.
    pub(super) fn next_message(&mut self) -> Result<Option<Bytes>, Error> {
        if self.scanned_bytes == 0 {
            let blank_bytes = self.text.len() - self.text.trim_ascii_start().len();
            self.text.advance(blank_bytes);
        }
        while let Some(byte) = self.text.get(self.scanned_bytes).copied() {
            self.scan(byte);
            if self.scanned_bytes > STREAMED_BYTES_MAX {
                return Err(Error::RequestTooLarge);
            }
            // The only valid message without brackets is `null`.
            if self.depth == 0 && !b"nul".starts_with(&self.text[..self.scanned_bytes]) {
                let length = std::mem::take(&mut self.scanned_bytes);
                return Ok(Some(self.text.split_to(length).freeze()));
            }
        }
        Ok(None)
    }

    fn scan(&mut self, byte: u8) {
        self.scanned_bytes += 1;
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.is_in_string => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_may_be_cut_anywhere_and_no_byte_is_scanned_again() {
        let messages = [r#"{"a":[{"b":"}\"]"}]}"#, "null", r#"{"c":"\\"}"#, "{}"];
        let stream = messages.join(" \n") + "\n";
        for chunk_bytes in 1..stream.len() {
            let (mut splitter, mut found) = (JsonSplitter::default(), Vec::<String>::new());
            for chunk in stream.as_bytes().chunks(chunk_bytes) {
                splitter.push(chunk);
                while let Some(message) = splitter.next_message().unwrap() {
                    found.push(String::from_utf8(message.to_vec()).unwrap());
                }
                assert_eq!(splitter.scanned_bytes, splitter.text.len());
            }
            assert_eq!(found, messages);
            assert!(splitter.is_empty());
        }
    }
}
