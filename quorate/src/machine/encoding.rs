//! The encoding of a program's commands, replies, records and states: MessagePack, with the names of fields and variants.
//!
//! The library's own [codec](consensus_api::codec) numbers them instead. With it, a build that inserts a variant would
//! execute the older commands in its log as different commands.

use std::io::{BufReader, BufWriter, Read, Write};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::{BoxError, fingerprint};

/// The decoder is recursive. Its own limit, 1,024 levels in rmp-serde 1.3, overflows a thread's stack in a debug build.
const COMMAND_DEPTH_MAX: usize = 128;
/// The size up to which a saved state is decoded again. A larger copy would cost too much memory.
const CHECKED_BYTES_MAX: usize = 4 << 20;

pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, BoxError> {
    Ok(rmp_serde::to_vec_named(value)?)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    Ok(rmp_serde::from_slice(bytes)?)
}

/// Encodes a command, and checks that this build decodes it as the same command. A command that no build decodes would
/// halt every node.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Vec<u8>, BoxError> {
    let bytes = encode(command)?;
    let mut shallow = rmp_serde::Deserializer::from_read_ref(&bytes);
    shallow.set_max_depth(COMMAND_DEPTH_MAX + 1);
    IgnoredAny::deserialize(&mut shallow)
        .map_err(|_| format!("it is nested more than {COMMAND_DEPTH_MAX} levels deep"))?;
    if fingerprint(&decode::<T>(&bytes)?)? != fingerprint(command)? {
        return Err("it is decoded as another command; check its serde attributes, such as untagged".into());
    }
    Ok(bytes)
}

/// Writes a state. Fails if it is small enough to be checked, and cannot be decoded: the log is trimmed after a snapshot,
/// so the next start would have no way back.
pub(super) fn write<T: Serialize + DeserializeOwned>(value: &T, to: &mut dyn Write) -> Result<(), BoxError> {
    // The encoder writes single bytes, and each call of `to` is indirect.
    let mut buffered = BufWriter::new(Copying { to, copy: Some(Vec::new()) });
    rmp_serde::encode::write_named(&mut buffered, value)?;
    buffered.flush()?;
    let Some(copy) = &buffered.get_ref().copy else { return Ok(()) };
    decode::<T>(copy).map(drop).map_err(|error| format!("its encoding cannot be decoded ({error})").into())
}

/// A writer that keeps a copy, until the copy exceeds [`CHECKED_BYTES_MAX`].
struct Copying<'a> {
    to: &'a mut dyn Write,
    copy: Option<Vec<u8>>,
}

impl Write for Copying<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.copy.take_if(|copy| copy.len() + written > CHECKED_BYTES_MAX);
        self.copy.iter_mut().for_each(|copy| copy.extend_from_slice(&bytes[..written]));
        Ok(written)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.to.flush()
    }
}

pub(super) fn read<T: DeserializeOwned>(from: &mut dyn Read) -> Result<T, BoxError> {
    Ok(rmp_serde::from_read(BufReader::new(from))?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_is_too_deep_is_rejected() {
        #[derive(Serialize, Deserialize)]
        enum Deep {
            Leaf,
            Around(Box<Deep>),
        }
        let nested = |levels| (0..levels).fold(Deep::Leaf, |inner, _| Deep::Around(inner.into()));
        encode_command(&nested(COMMAND_DEPTH_MAX)).unwrap();
        assert!(encode_command(&nested(COMMAND_DEPTH_MAX + 1)).unwrap_err().to_string().contains("nested"));
    }

    #[test]
    fn a_command_that_is_decoded_as_another_is_rejected() {
        #[derive(Serialize, Deserialize)]
        #[serde(untagged)]
        enum Command {
            Add { number: u8 },
            AddTimes { number: u8, times: u8 },
        }
        encode_command(&Command::Add { number: 2 }).unwrap();
        encode_command(&Command::AddTimes { number: 2, times: 10 }).unwrap_err();
    }

    #[test]
    fn a_state_that_cannot_be_restored_is_not_saved() {
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "kind")]
        enum State {
            Wide { number: u128 },
        }
        let error = write(&State::Wide { number: 1 }, &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("cannot be decoded"), "{error}");
    }
}
