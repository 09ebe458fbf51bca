//! The format in which a state machine with typed commands is stored in a store's tables.
//!
//! ```text
//!   state      "applied"                 ──▶ Header: the applied state, and where the stream is
//!              "extension"               ──▶ the fields of the header that older tables lack
//!              "chunk" + side + number   ──▶ the next part of the stream of a state in memory
//!              "builds", "origin"        see `build` and `origin`
//!   sessions   see `sessions`
//!   records    see `records`
//! ```
//!
//! A new stream is written in many batches, to the side that the header does not name. One last batch switches the header,
//! and deletes the other side. So the tables always hold the state as of one index.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use consensus_api::{
    AppliedMembership, AppliedState, DuplicateFilter, LogId, LogIndex, LogTime, StoreError, Table, TableBatch,
    TableRead, Tables, codec,
};
use serde::{Deserialize, Serialize};

use super::executor::MachineKind;
use super::format::Format;
use super::{BoxError, MachineError};

/// The names of the tables that a store needs for a [`Machine`](super::Machine).
pub const TABLES: &[&str] = &["state", "sessions", "records"];

pub(super) const STATE: Table = Table(0);
pub(super) const SESSIONS: Table = Table(1);
pub(super) const RECORDS: Table = Table(2);

const HEADER_KEY: &[u8] = b"applied";
const EXTENSION_KEY: &[u8] = b"extension";
/// A stream is split, because a store reads and compresses each value as a whole.
const CHUNK_BYTES: usize = 1 << 20;
/// A stream is flushed after this many chunks. An encoder is faster than a disk, and would fill all write buffers.
const CHUNKS_PER_FLUSH: u64 = 6;

/// Where a stream is.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stream {
    side: bool,
    chunks: u64,
}

impl Stream {
    fn key(self, chunk: u64) -> Vec<u8> {
        [b"chunk".as_slice(), &[u8::from(self.side)], &chunk.to_be_bytes()].concat()
    }

    pub(super) fn is_large(self) -> bool {
        self.chunks > CHUNKS_PER_FLUSH
    }

    pub(super) fn delete(self, batch: &mut TableBatch) {
        (0..self.chunks).for_each(|chunk| batch.delete(STATE, self.key(chunk)));
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    version: u32,
    is_on_disk: bool,
    pub(super) stream: Stream,
    applied: (LogId, LogTime, u64, Option<AppliedMembership>, DuplicateFilter),
    #[serde(skip)]
    pub(super) extension: Extension,
}

/// It counts only if it has the header's index, because version 0.1.0 may have replaced the header and left this record.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Extension {
    has_own_database: bool,
    /// How far [`Context::index`](super::Context::index) is ahead of the log.
    pub(super) index_offset: u64,
    pub(super) saved_by: Option<SavedBy>,
}

/// The build that has saved a state in memory, and its hashes of that state.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct SavedBy {
    pub(super) version: u32,
    /// Older tables have a shape here.
    pub(super) unused: u64,
    pub(super) fingerprint: u64,
    pub(super) exact_hash: Option<u64>,
}

impl Header {
    pub(super) fn new(applied: &AppliedState, version: u32, kind: MachineKind, index_offset: u64) -> Header {
        let AppliedState { position, log_time, hash, membership, duplicates, .. } = applied.clone();
        let applied = (position, log_time, hash, membership, duplicates);
        let extension = Extension { has_own_database: kind == MachineKind::OwnDatabase, index_offset, saved_by: None };
        Header { version, is_on_disk: kind == MachineKind::OnDisk, stream: Stream::default(), applied, extension }
    }

    /// Returns `None` if the tables are blank.
    pub(super) fn read<T: TableRead + ?Sized>(tables: &T) -> Result<Option<Header>, MachineError> {
        let Some(header) = tables.get(STATE, HEADER_KEY)? else { return Ok(None) };
        let header: Header = codec::decode(&header)?;
        let stored = tables.get(STATE, EXTENSION_KEY)?.map(|bytes| codec::decode::<(LogIndex, Extension)>(&bytes));
        let (_, extension) = stored.transpose()?.filter(|(index, _)| *index == header.index()).unwrap_or_default();
        Ok(Some(Header { extension, ..header }))
    }

    pub(super) fn index(&self) -> LogIndex {
        self.applied.0.index
    }

    /// Returns the highest version that an executed command has required.
    pub(super) fn version(&self) -> u32 {
        self.version & Format::VERSION_MAX
    }

    pub(super) fn has_stream(&self) -> bool {
        self.stream.chunks > 0
    }

    pub(super) fn kind(&self) -> MachineKind {
        match (self.extension.has_own_database, self.is_on_disk) {
            (true, _) => MachineKind::OwnDatabase,
            (false, true) => MachineKind::OnDisk,
            (false, false) => MachineKind::InMemory,
        }
    }

    /// Returns the applied index that would survive a power failure.
    pub(super) fn persisted(tables: &dyn Tables) -> Result<LogIndex, MachineError> {
        let Some(bytes) = tables.get_persisted(STATE, HEADER_KEY)? else { return Ok(LogIndex::ZERO) };
        Ok(codec::decode::<Header>(&bytes)?.applied.0.index)
    }

    pub(super) fn put(&self, batch: &mut TableBatch) -> Result<(), MachineError> {
        batch.put(STATE, HEADER_KEY, codec::encode(self)?);
        batch.put(STATE, EXTENSION_KEY, codec::encode(&(self.index(), self.extension))?);
        Ok(())
    }

    pub(super) fn into_applied(self) -> AppliedState {
        let (position, log_time, hash, membership, duplicates) = self.applied;
        AppliedState { position, log_time, hash, membership, duplicates, ..AppliedState::default() }
    }
}

/// Reads the applied state from the tables of a [`Machine`](super::Machine). A store needs this function to describe
/// its snapshots.
///
/// # Errors
/// Fails with a [`MachineError`] if the tables cannot be read, or if another kind of state machine has written them.
pub fn read_applied(tables: &dyn TableRead) -> Result<AppliedState, BoxError> {
    Ok(Header::read(tables)?.map(Header::into_applied).unwrap_or_default())
}

/// Removes the members, the ballot and the processes of the old cluster from the tables of a backup, durably.
#[cfg(feature = "rocksdb")]
pub(crate) fn strip_cluster_state(tables: &dyn Tables) -> Result<(), BoxError> {
    let (mut header, mut batch) = (Header::read(tables)?.ok_or("it holds no state")?, TableBatch::default());
    let (position, _, _, membership, duplicates) = &mut header.applied;
    (position.ballot, *membership, *duplicates) = (consensus_api::Ballot::ZERO, None, DuplicateFilter::default());
    header.put(&mut batch)?;
    Ok(tables.write(batch).and_then(|()| tables.flush())?)
}

/// Writes a stream beside the stream `current`, and returns where it is. Adds to `batch` the removal of any chunks that an
/// interrupted write has left behind it.
pub(super) fn write_stream(
    tables: &dyn Tables,
    current: Stream,
    batch: &mut TableBatch,
    save: impl FnOnce(&mut dyn Write) -> Result<(), BoxError>,
) -> Result<Stream, MachineError> {
    let stream = Stream { side: !current.side, chunks: 0 };
    let mut writer = ChunkWriter { tables, stream, chunk: Vec::new(), failure: None };
    let saved = save(&mut writer).and_then(|()| Ok(writer.write_chunk()?));
    writer.failure.map_or(saved.map_err(MachineError::Save), |failure| Err(failure.into()))?;
    let mut leftover = writer.stream.chunks;
    while tables.get(STATE, &stream.key(leftover))?.is_some() {
        batch.delete(STATE, stream.key(leftover));
        leftover += 1;
    }
    Ok(writer.stream)
}

struct ChunkWriter<'a> {
    tables: &'a dyn Tables,
    stream: Stream,
    chunk: Vec<u8>,
    /// Kept here, because the state's encoder may replace or ignore the error.
    failure: Option<StoreError>,
}

impl ChunkWriter<'_> {
    fn write_chunk(&mut self) -> io::Result<()> {
        let mut batch = TableBatch::default();
        batch.put(STATE, self.stream.key(self.stream.chunks), std::mem::take(&mut self.chunk));
        self.stream.chunks += 1;
        let flush = |()| if self.stream.chunks.is_multiple_of(CHUNKS_PER_FLUSH) { self.tables.flush() } else { Ok(()) };
        self.tables
            .write(batch)
            .and_then(flush)
            .map_err(|error| io::Error::other(self.failure.insert(error).to_string()))
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Calls `restore` with a stream.
pub(super) fn read_stream(
    tables: &dyn Tables,
    stream: Stream,
    restore: impl FnOnce(&mut dyn Read) -> Result<(), BoxError>,
) -> Result<(), MachineError> {
    let mut reader = ChunkReader { tables, stream, next: 0, chunk: Bytes::new(), failure: None };
    let restored = restore(&mut reader);
    reader.failure.map_or(restored.map_err(MachineError::Restore), Err)
}

struct ChunkReader<'a> {
    tables: &'a dyn Tables,
    stream: Stream,
    next: u64,
    chunk: Bytes,
    failure: Option<MachineError>,
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && self.next < self.stream.chunks {
            let found = self.tables.get(STATE, &self.stream.key(self.next)).map_err(MachineError::from);
            let found = found.and_then(|chunk| chunk.ok_or(MachineError::MissingChunk { chunk: self.next }));
            self.chunk = found.map_err(|error| io::Error::other(self.failure.insert(error).to_string()))?;
            self.next += 1;
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
