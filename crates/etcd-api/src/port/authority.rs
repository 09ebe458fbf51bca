//! Accepts the invalid `:authority` of etcd's Go client 3.4.
//!
//! For Status, HashKV and Defragment, that client opens a connection with the whole URL as the authority. h2 resets
//! such a stream as malformed, and has no option to accept it. So this module replaces `://` with `x--` before h2 reads
//! it. Both strings have the same length as text and in HPACK's Huffman code, so the frames and the dynamic table keep
//! their sizes. Later requests refer to the repaired entry in that table. gRPC calls do not depend on the authority.
//! `findings/etcdctl-authority-h2.sh` reproduces the reset.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The number of bytes at the start of a connection that are inspected.
const START_BYTES_MAX: usize = 256;
const HEADERS_FRAME: u8 = 1;
const END_HEADERS_FLAG: u8 = 4;
/// `http://` and `https://` in the code of RFC 7541, appendix B, with their lengths in bits.
const SCHEMES: [(u64, u32); 2] = [(0x013a_535d_c618, 41), (0x274a_6b45_c618, 46)];
/// The XOR of the codes of `://` and `x--`.
const CHANGED_BITS: u64 = 0x5_c618 ^ 0x7_9596;

/// A connection whose first authority is repaired. The repair is skipped if the authority's first eight bytes are split
/// across two reads.
pub(super) struct AuthorityRepair<S> {
    stream: S,
    /// The first bytes that were read.
    start: Vec<u8>,
}

impl<S> AuthorityRepair<S> {
    pub(super) fn new(stream: S) -> AuthorityRepair<S> {
        AuthorityRepair { stream, start: Vec::new() }
    }
}

/// Repairs the authority in `read`, the bytes that follow `start`, and appends those bytes to `start`.
fn repair(start: &mut Vec<u8>, read: &mut [u8]) {
    let before = start.len();
    start.extend(read.iter().take(START_BYTES_MAX - before));
    if let Some(offset) = authority_offset(start).and_then(|offset| offset.checked_sub(before))
        && let Some(bytes) = read[offset..].first_chunk_mut()
    {
        let code = u64::from_be_bytes(*bytes);
        if let Some((_, bits)) = SCHEMES.iter().find(|(scheme, bits)| code >> (64 - bits) == *scheme) {
            *bytes = (code ^ (CHANGED_BITS << (64 - bits))).to_be_bytes();
        }
    }
}

/// Returns the offset of the first request's authority, if the headers are encoded exactly as grpc-go encodes them.
fn authority_offset(start: &[u8]) -> Option<usize> {
    let mut frames = start.strip_prefix(PREFACE)?;
    loop {
        let (&[0, 0, length, kind, flags, ..], payload) = frames.split_first_chunk::<9>()? else { return None };
        let length = usize::from(length);
        if kind != HEADERS_FRAME {
            frames = payload.get(length..)?;
            continue;
        }
        // Expect POST, the scheme, and the path as a literal. The high bit of a length marks Huffman coding.
        let &[0x83, 0x86 | 0x87, 0x44 | 0x45, path_length @ 0x80..=0xfe, ..] = payload else { return None };
        let path_end = 4 + usize::from(path_length & 0x7f);
        let [0x41, 0x88..=0xfe, authority @ ..] = payload.get(path_end..)? else { return None };
        let is_in_frame = payload.len() - authority.len() + size_of::<u64>() <= length;
        return (flags == END_HEADERS_FLAG && is_in_frame).then_some(start.len() - authority.len());
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityRepair<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if self.start.len() < START_BYTES_MAX {
            repair(&mut self.start, &mut buffer.filled_mut()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityRepair<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of `https://www.example.com` in RFC 7541, C.6.1, and of `httpsx--www.example.com`.
    const URL: u64 = 0x9d29_ad17_1863_c78f;
    const REPAIRED: u64 = 0x9d29_ad1e_565b_c78f;

    fn connection(kind: u8, authority: u64) -> Vec<u8> {
        let (settings, head) = ([0, 0, 0, 4, 0, 0, 0, 0, 0], [0, 0, 15, kind, 4, 0, 0, 0, 1]);
        [PREFACE, &settings, &head, &[0x83, 0x87, 0x45, 0x81, 0x63, 0x41, 0x88], &authority.to_be_bytes()].concat()
    }

    #[test]
    fn only_a_url_in_the_headers_is_changed_and_never_in_part() {
        for (kind, sent, expected) in [(HEADERS_FRAME, URL, REPAIRED), (HEADERS_FRAME, !URL, !URL), (0, URL, URL)] {
            for split in 0..connection(kind, sent).len() {
                let (mut bytes, mut start) = (connection(kind, sent), Vec::new());
                repair(&mut start, &mut bytes[..split]);
                repair(&mut start, &mut bytes[split..]);
                assert_eq!(bytes, connection(kind, if split + 8 <= bytes.len() { expected } else { sent }), "{split}");
            }
        }
    }
}
