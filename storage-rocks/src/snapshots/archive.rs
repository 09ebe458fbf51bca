//! The file format of an exported snapshot, for backups and for restoring a cluster.
//!
//! ```text
//!   "quorate\0" · version u32 · length u32 · manifest · files, one after another        numbers are little endian
//! ```
//!
//! Nothing follows the last file. The manifest and every file have a checksum. The id of the snapshot's cluster, if it
//! is known, precedes the manifest, within the same length and checksum. The version changes with the format of
//! the tables.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;

use consensus_api::{ClusterId, LogIndex, SnapshotFile, SnapshotManifest, codec};

use super::checksum::Algorithm;
use super::manifest;
use crate::error::StorageError;

const MAGIC: &[u8; 8] = b"quorate\0";
const VERSION: u32 = 9;
/// The oldest version whose tables this build reads.
const VERSION_MIN: u32 = 8;
const CHUNK_BYTES: usize = 1 << 20;

/// Receives the bytes of the files, with their offset.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result<(), StorageError>;

/// The point in a cluster's history at which an exported snapshot was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportOrigin {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The last log index that the snapshot covers.
    pub index: LogIndex,
}

/// Writes everything before the files.
pub(crate) fn write_header(
    cluster: Option<ClusterId>,
    snapshot: &SnapshotManifest,
    out: &mut impl Write,
) -> Result<(), StorageError> {
    let encoded = codec::encode(&(cluster, snapshot.clone())).map_err(manifest::not_encodable)?;
    // The cast is exact: the size limit of an encoded value is far lower.
    let length = encoded.len() as u32;
    let header = [&MAGIC[..], &VERSION.to_le_bytes(), &length.to_le_bytes(), &encoded].concat();
    write(out, &header)
}

pub(crate) fn write(out: &mut impl Write, bytes: &[u8]) -> Result<(), StorageError> {
    out.write_all(bytes).map_err(|source| StorageError::ExportIo { doing: "write", source })
}

/// Reads everything before the files.
pub(crate) fn read_header(input: &mut impl Read) -> Result<SnapshotManifest, StorageError> {
    Ok(read_cluster_and_manifest(input)?.1)
}

/// Reads the origin of an exported snapshot, but not its files. Returns `None` if the export names no cluster.
///
/// # Errors
/// Fails like [`check_export`] if the header is invalid or cannot be read.
pub fn read_export_origin(mut input: impl Read) -> Result<Option<ExportOrigin>, StorageError> {
    let (cluster, snapshot) = read_cluster_and_manifest(&mut input)?;
    Ok(cluster.map(|cluster| ExportOrigin { cluster, index: snapshot.position.index }))
}

fn read_cluster_and_manifest(input: &mut impl Read) -> Result<(Option<ClusterId>, SnapshotManifest), StorageError> {
    let mut header = [0; 16];
    fill(input, &mut header, "its header")?;
    let number = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    if header[..8] != *MAGIC {
        return invalid("it does not begin with the magic bytes");
    }
    let version = number(8);
    if !(VERSION_MIN..=VERSION).contains(&version) {
        return invalid(&format!(
            "it has format version {version}, but this build reads versions {VERSION_MIN} to {VERSION}; restore it \
             with the build that saved it, and copy the data to a new cluster with 'kv-service import'"
        ));
    }
    let length = usize::try_from(number(12)).unwrap_or(usize::MAX);
    if length > codec::VALUE_BYTES_MAX + codec::HEADER_BYTES {
        return invalid(&format!("its manifest has {length} bytes, which is too long"));
    }
    let mut encoded = vec![0; length];
    fill(input, &mut encoded, "its manifest")?;
    let decoded = codec::decode::<(Option<ClusterId>, SnapshotManifest)>(&encoded);
    let (cluster, snapshot) = decoded.or_else(|error| invalid(&format!("its manifest is damaged ({error})")))?;
    manifest::check(&snapshot)?;
    Ok((cluster, snapshot))
}

/// Reads and checks the files, and checks that nothing follows.
pub(crate) fn read_files(
    snapshot: &SnapshotManifest,
    input: &mut impl Read,
    sink: Sink<'_>,
) -> Result<(), StorageError> {
    let mut offset = 0;
    for file in &snapshot.files {
        read_file(file, offset, input, sink)?;
        offset += file.bytes;
    }
    expect_end(input)
}

fn expect_end(input: &mut impl Read) -> Result<(), StorageError> {
    loop {
        match input.read(&mut [0]) {
            Ok(0) => return Ok(()),
            Ok(_) => return invalid("data follows its last file"),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(source) => return Err(StorageError::ExportIo { doing: "read", source }),
        }
    }
}

/// Reads and checks an exported snapshot, and writes its files to the empty directory `into`, without syncing them.
pub(crate) fn unpack(input: &mut impl Read, into: &Path) -> Result<SnapshotManifest, StorageError> {
    let snapshot = read_header(input)?;
    for file in &snapshot.files {
        let path = into.join(&file.name);
        let mut out = File::create(&path).map_err(StorageError::io("create", &path))?;
        read_file(file, 0, input, &mut |_, bytes| out.write_all(bytes).map_err(StorageError::io("write", &path)))?;
    }
    expect_end(input)?;
    Ok(snapshot)
}

fn read_file(file: &SnapshotFile, mut offset: u64, input: &mut impl Read, sink: Sink<'_>) -> Result<(), StorageError> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut hash = Algorithm::Sha256.hasher();
    let mut left = file.bytes;
    while left > 0 {
        let chunk = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let chunk = &mut buffer[..chunk];
        fill(input, chunk, &file.name)?;
        hash.update(chunk);
        sink(offset, chunk)?;
        offset += chunk.len() as u64;
        left -= chunk.len() as u64;
    }
    if hash.finish() != file.checksum {
        return invalid(&format!("the checksum of {} does not match", file.name));
    }
    Ok(())
}

/// Checks an exported snapshot without importing it.
///
/// # Errors
/// Returns [`StorageError::BadExport`] or [`StorageError::BadManifest`] if the file is invalid, and
/// [`StorageError::ExportIo`] if it cannot be read.
pub fn check_export(mut input: impl Read) -> Result<SnapshotManifest, StorageError> {
    let snapshot = read_header(&mut input)?;
    read_files(&snapshot, &mut input, &mut |_, _| Ok(()))?;
    Ok(snapshot)
}

fn fill(input: &mut impl Read, buffer: &mut [u8], what: &str) -> Result<(), StorageError> {
    input.read_exact(buffer).or_else(|source| match source.kind() {
        ErrorKind::UnexpectedEof => invalid(&format!("it ends within {what}")),
        _ => Err(StorageError::ExportIo { doing: "read", source }),
    })
}

fn invalid<T>(what: &str) -> Result<T, StorageError> {
    Err(StorageError::BadExport { what: what.to_owned() })
}
