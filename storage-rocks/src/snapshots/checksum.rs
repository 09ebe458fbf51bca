//! The two checksums of a snapshot's files.
//!
//! Peers and backups need SHA-256, the only checksum that version 0.1 knows. Most snapshots only let the log be trimmed
//! and never leave the node, so their files get XXH3, which takes a tenth of the time.

use std::fs::File;
use std::hash::Hasher as _;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use consensus_api::SnapshotFile;
use ring::digest;
use twox_hash::XxHash3_64;

/// An XXH3 checksum begins with these bytes, and ends with the hash. No file is known whose SHA-256 begins with them.
const XXH3_TAG: &[u8; 24] = b"quorate snapshot xxh3-64";
const READ_BYTES: usize = 256 << 10;

pub(crate) type Checksum = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Sha256,
    Xxh3,
}

impl Algorithm {
    pub(crate) fn of(file: &SnapshotFile) -> Algorithm {
        if file.checksum.starts_with(XXH3_TAG) { Algorithm::Xxh3 } else { Algorithm::Sha256 }
    }

    pub(crate) fn hasher(self) -> Hasher {
        match self {
            Algorithm::Sha256 => Hasher::Sha256(Box::new(digest::Context::new(&digest::SHA256))),
            Algorithm::Xxh3 => Hasher::Xxh3(Box::default()),
        }
    }
}

/// Returns whether every file has SHA-256.
pub(crate) fn is_portable(files: &[SnapshotFile]) -> bool {
    files.iter().all(|file| Algorithm::of(file) == Algorithm::Sha256)
}

pub(crate) enum Hasher {
    Sha256(Box<digest::Context>),
    Xxh3(Box<XxHash3_64>),
}

impl Hasher {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Hasher::Sha256(hash) => hash.update(bytes),
            Hasher::Xxh3(hash) => hash.write(bytes),
        }
    }

    pub(crate) fn finish(self) -> Checksum {
        let mut checksum = Checksum::default();
        match self {
            Hasher::Sha256(hash) => checksum.copy_from_slice(hash.finish().as_ref()),
            Hasher::Xxh3(hash) => checksum.copy_from_slice(&[&XXH3_TAG[..], &hash.finish().to_le_bytes()].concat()),
        }
        checksum
    }
}

/// Reads a file once, and returns its checksum by each of the algorithms.
pub(crate) fn of_file<const N: usize>(path: &Path, algorithms: [Algorithm; N]) -> io::Result<[Checksum; N]> {
    let mut file = BufReader::with_capacity(READ_BYTES, File::open(path)?);
    let mut hashers = algorithms.map(Algorithm::hasher);
    while let bytes @ [_, ..] = file.fill_buf()? {
        hashers.iter_mut().for_each(|hasher| hasher.update(bytes));
        let length = bytes.len();
        file.consume(length);
    }
    Ok(hashers.map(Hasher::finish))
}
