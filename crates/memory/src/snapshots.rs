//! Snapshots of the tables, with injected faults: a full disk and flipped bits.
//!
//! ```text
//!   MemoryTables ──take──▶ kept, the newest two ──read──▶ chunks ──append──▶ incoming ──install──▶ MemoryTables
//!                             survive a crash                        may survive a crash
//! ```
//!
//! Each file is twice as long as the previous file, up to 2 MiB. A few keys therefore produce several files, while a
//! gigabyte does not produce a long list. A kept snapshot shares its keys and values with the tables, and encodes a file
//! only while the file is read.
//!
//! A local snapshot gets its checksums only when it leaves the node. The log and the replaced values stay in memory until
//! the next snapshot is complete, so memory would otherwise grow with the time that it takes to hash all values.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::codec::{self, CodecError};
use consensus_api::{
    Data, LogId, LogIndex, ReadApplied, SnapshotFile, SnapshotId, SnapshotManifest, SnapshotStore, StoreError, Table,
    TableBatch,
};
use parking_lot::Mutex;
use twox_hash::XxHash3_64;

use crate::tables::{Contents, MemoryTables};

/// The target size of the first file, which ends with the key that reaches this size.
const FIRST_FILE_BYTES: usize = 512;
/// The maximum target size of a file. A file may exceed it by one key and its value.
const FILE_BYTES_MAX: usize = 2 << 20;
/// The maximum number of rows in a file. The codec limits the number of items that it decodes at once.
const FILE_ROWS_MAX: usize = codec::ITEMS_MAX / 8;
const KEPT_MAX: usize = 2;
/// One call of [`SnapshotStore::portable`] begins no further file once it has hashed this much.
const STEP_BYTES: u64 = 64 << 20;
/// What the manifest of a local snapshot has in place of each checksum. [`checksum`] never returns it.
const NO_CHECKSUM: [u8; 32] = [0xff; 32];

/// The content of a file: table, key and value, in order.
type Rows = Vec<(u8, Data, Data)>;
type ChecksumOf = fn(&Rows) -> Result<[u8; 32], CodecError>;

/// An error of [`MemorySnapshots`]. The tables are unchanged after every error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemorySnapshotError {
    /// The simulated disk is full; see [`MemorySnapshots::set_full`].
    #[error("the disk is full; free some space, and the snapshot is retried")]
    Full,
    /// The received snapshot does not match its manifest, or cannot be decoded.
    #[error("file {file} of the snapshot is damaged: {reason}; send the snapshot again")]
    Damaged {
        /// The name of the damaged file, or `manifest` or `stream`.
        file: String,
        /// The check that failed.
        reason: String,
    },
    /// No snapshot with this id is being received.
    #[error("snapshot {id} is incomplete; send it again")]
    NotReceived {
        /// The id of the requested snapshot.
        id: SnapshotId,
    },
    /// No snapshot with this id is stored.
    #[error("snapshot {id} has been removed; use a newer one")]
    Removed {
        /// The id of the requested snapshot.
        id: SnapshotId,
    },
    /// The snapshot is older than the tables that it would replace.
    #[error("the snapshot covers {snapshot}, but the tables have applied {tables}; install a newer one, or none")]
    Older {
        /// The last index that the snapshot covers.
        snapshot: LogIndex,
        /// The applied index of the tables.
        tables: LogIndex,
    },
    /// The [`ReadApplied`] function failed.
    #[error("the applied state of the tables cannot be read: {0}")]
    Tables(Box<dyn Error + Send + Sync>),
    /// A file or the manifest cannot be encoded.
    #[error("the tables cannot be encoded as a snapshot: {0}")]
    Codec(#[from] CodecError),
}

impl From<MemorySnapshotError> for StoreError {
    fn from(error: MemorySnapshotError) -> StoreError {
        StoreError::recoverable(error)
    }
}

#[derive(Debug)]
struct StoredSnapshot {
    manifest: Arc<SnapshotManifest>,
    files: Vec<Rows>,
    /// The checksums of the first files, as far as they are computed.
    checksums: Vec<[u8; 32]>,
    /// The position and the bytes of the file that was read last.
    encoded: Option<(usize, Vec<u8>)>,
    /// The offsets of the bytes that have a flipped bit.
    flipped: Vec<u64>,
}

impl StoredSnapshot {
    fn new(manifest: Arc<SnapshotManifest>, files: Vec<Rows>) -> StoredSnapshot {
        StoredSnapshot { manifest, files, checksums: Vec::new(), encoded: None, flipped: Vec::new() }
    }

    /// Returns the manifest with all checksums, or `None` if files remain after `step_bytes`. The next call continues there.
    fn portable(&mut self, step_bytes: u64) -> Result<Option<Arc<SnapshotManifest>>, CodecError> {
        let mut hashed_bytes = 0;
        for rows in &self.files[self.checksums.len()..] {
            if hashed_bytes >= step_bytes {
                return Ok(None);
            }
            let file = encode_file(rows)?;
            hashed_bytes += file.len() as u64;
            self.checksums.push(checksum(&file));
        }
        let SnapshotManifest { position, log_time, membership, mut files, .. } = (*self.manifest).clone();
        files.iter_mut().zip(&self.checksums).for_each(|(file, checksum)| file.checksum = *checksum);
        Ok(Some(Arc::new(SnapshotManifest::new(position, log_time, membership, files)?)))
    }

    fn read(&mut self, offset: u64, bytes_max: usize) -> Result<Vec<u8>, CodecError> {
        let (mut chunk, mut start) = (Vec::new(), 0);
        for (at, file) in self.manifest.files.iter().enumerate() {
            let from = offset + chunk.len() as u64;
            if chunk.len() < bytes_max && from < start + file.bytes {
                let cached = self.encoded.take().filter(|(cached, _)| *cached == at);
                let bytes = cached.map_or_else(|| encode_file(&self.files[at]), |(_, bytes)| Ok(bytes))?;
                let rest = &bytes[bytes.len() - usize::try_from(start + file.bytes - from).unwrap_or(0)..];
                chunk.extend_from_slice(&rest[..rest.len().min(bytes_max - chunk.len())]);
                self.encoded = Some((at, bytes));
            }
            start += file.bytes;
        }
        for at in self.flipped.iter().filter_map(|at| usize::try_from(at.checked_sub(offset)?).ok()) {
            chunk.get_mut(at).into_iter().for_each(|byte| *byte ^= 1);
        }
        Ok(chunk)
    }
}

#[derive(Debug)]
struct IncomingSnapshot {
    manifest: Arc<SnapshotManifest>,
    stream: Vec<u8>,
}

#[derive(Debug, Default)]
struct State {
    // Newest first.
    kept: Vec<StoredSnapshot>,
    in_transfer: Vec<SnapshotId>,
    incoming: Option<IncomingSnapshot>,
    installed: Option<LogId>,
    full: bool,
    disk_full_errors: u64,
}

impl State {
    fn keep(&mut self, snapshot: StoredSnapshot) {
        self.kept.retain(|other| other.manifest.id != snapshot.manifest.id);
        self.kept.insert(0, snapshot);
        self.prune();
    }

    fn prune(&mut self) {
        let older = self.kept.split_off(KEPT_MAX.min(self.kept.len()));
        self.kept.extend(older.into_iter().filter(|snapshot| self.in_transfer.contains(&snapshot.manifest.id)));
    }

    fn check_space(&mut self) -> Result<(), MemorySnapshotError> {
        self.disk_full_errors += u64::from(self.full);
        if self.full { Err(MemorySnapshotError::Full) } else { Ok(()) }
    }
}

/// A [`SnapshotStore`] for [`MemoryTables`], which can simulate a full disk, flipped bits and power failures.
#[derive(Debug)]
pub struct MemorySnapshots {
    tables: Arc<MemoryTables>,
    applied: ReadApplied,
    state: Mutex<State>,
}

impl MemorySnapshots {
    /// Creates an empty snapshot store for `tables`. `applied` reads the applied state from the tables.
    pub fn new(tables: Arc<MemoryTables>, applied: ReadApplied) -> MemorySnapshots {
        MemorySnapshots { tables, applied, state: Mutex::default() }
    }

    /// Simulates a power failure. Complete snapshots survive, and a partly received snapshot survives only if
    /// `incoming_survives` is true. Crash the tables separately.
    pub fn crash(&self, incoming_survives: bool) {
        let mut state = self.state.lock();
        if !incoming_survives {
            state.incoming = None;
        }
    }

    /// Sets whether the simulated disk is full. While it is full, taking or receiving a snapshot fails.
    pub fn set_full(&self, full: bool) {
        self.state.lock().full = full;
    }

    /// Returns the number of operations that failed because the disk was full.
    pub fn disk_full_errors(&self) -> u64 {
        self.state.lock().disk_full_errors
    }

    /// Returns the snapshots in which [`flip_bit`](Self::flip_bit) can damage a byte, with their lengths.
    pub fn stored_lengths(&self) -> Vec<(SnapshotId, u64)> {
        let state = self.state.lock();
        let incoming = state.incoming.iter().map(|it| (it.manifest.id, it.stream.len() as u64));
        let all = incoming.chain(state.kept.iter().map(|it| (it.manifest.id, it.manifest.bytes())));
        all.filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// Flips a bit in a stored or incoming snapshot. Returns false if there is no such byte.
    pub fn flip_bit(&self, id: SnapshotId, offset: u64) -> bool {
        let state = &mut *self.state.lock();
        if let Some(incoming) = state.incoming.as_mut().filter(|incoming| incoming.manifest.id == id) {
            let byte = usize::try_from(offset).ok().and_then(|offset| incoming.stream.get_mut(offset));
            return byte.map(|byte| *byte ^= 1).is_some();
        }
        let kept = state.kept.iter_mut().find(|kept| kept.manifest.id == id && offset < kept.manifest.bytes());
        kept.map(|kept| kept.flipped.push(offset)).is_some()
    }

    fn take_with(&self, checksum_of: ChecksumOf) -> Result<Arc<SnapshotManifest>, MemorySnapshotError> {
        self.state.lock().check_space()?;
        let snapshot = encode(&self.tables.contents(), self.applied, checksum_of)?;
        let manifest = snapshot.manifest.clone();
        self.state.lock().keep(snapshot);
        Ok(manifest)
    }
}

impl SnapshotStore for MemorySnapshots {
    fn take(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        Ok(self.take_with(|rows| Ok(checksum(&encode_file(rows)?)))?)
    }

    fn take_local(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        Ok(self.take_with(|_| Ok(NO_CHECKSUM))?)
    }

    fn portable(&self, snapshot: &Arc<SnapshotManifest>) -> Result<Option<Arc<SnapshotManifest>>, StoreError> {
        if snapshot.files.iter().all(|file| file.checksum != NO_CHECKSUM) {
            return Ok(Some(snapshot.clone()));
        }
        let (id, mut state) = (snapshot.id, self.state.lock());
        let kept = state.kept.iter_mut().find(|kept| kept.manifest.id == id);
        Ok(kept.ok_or(MemorySnapshotError::Removed { id })?.portable(STEP_BYTES).map_err(MemorySnapshotError::Codec)?)
    }

    fn set_in_transfer(&self, ids: &[SnapshotId]) {
        let mut state = self.state.lock();
        state.in_transfer = ids.to_vec();
        state.prune();
    }

    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, StoreError> {
        Ok(self.state.lock().kept.iter().map(|snapshot| snapshot.manifest.clone()).collect())
    }

    fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, StoreError> {
        let mut state = self.state.lock();
        let Some(snapshot) = state.kept.iter_mut().find(|snapshot| snapshot.manifest.id == id) else { return Ok(None) };
        Ok(Some(snapshot.read(offset, bytes_max).map_err(MemorySnapshotError::Codec)?.into()))
    }

    fn receive(&self, manifest: &SnapshotManifest) -> Result<u64, StoreError> {
        let mut state = self.state.lock();
        state.check_space()?;
        match &state.incoming {
            Some(incoming) if incoming.manifest.id == manifest.id => Ok(incoming.stream.len() as u64),
            _ => {
                state.incoming = Some(IncomingSnapshot { manifest: Arc::new(manifest.clone()), stream: Vec::new() });
                Ok(0)
            }
        }
    }

    fn append(&self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, StoreError> {
        let mut state = self.state.lock();
        state.check_space()?;
        let incoming = state.incoming.as_mut().filter(|incoming| incoming.manifest.id == id);
        let incoming = incoming.ok_or(MemorySnapshotError::NotReceived { id })?;
        if offset == incoming.stream.len() as u64 {
            incoming.stream.extend_from_slice(bytes);
        }
        Ok(incoming.stream.len() as u64)
    }

    fn cancel_receive(&self) {
        self.state.lock().incoming = None;
    }

    fn install(&self, id: SnapshotId) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let incoming = state.incoming.take_if(|incoming| incoming.manifest.id == id);
        let incoming = incoming.ok_or(MemorySnapshotError::NotReceived { id })?;
        let snapshot = incoming.manifest.position.index;
        let tables = (self.applied)(&*self.tables).map_err(MemorySnapshotError::Tables)?.position.index;
        if snapshot < tables {
            return Err(MemorySnapshotError::Older { snapshot, tables }.into());
        }
        let (contents, files) = decode(&incoming, self.applied)?;
        self.tables.replace(contents);
        state.installed = Some(incoming.manifest.position);
        state.keep(StoredSnapshot::new(incoming.manifest, files));
        Ok(())
    }

    fn installed(&self) -> Result<Option<LogId>, StoreError> {
        Ok(self.state.lock().installed)
    }
}

fn encode(
    contents: &Contents,
    applied: ReadApplied,
    checksum_of: ChecksumOf,
) -> Result<StoredSnapshot, MemorySnapshotError> {
    let applied = applied(contents).map_err(MemorySnapshotError::Tables)?;
    let (all_rows, mut files) = (rows(contents), Vec::new());
    for rows in &all_rows {
        let name = format!("{:06}", files.len());
        files.push(SnapshotFile { name, bytes: codec::encoded_bytes(rows)? as u64, checksum: checksum_of(rows)? });
    }
    let membership = applied.membership.map(|applied| (*applied.latest).clone()).unwrap_or_default();
    let manifest = SnapshotManifest::new(applied.position, applied.log_time, membership, files)?;
    Ok(StoredSnapshot::new(Arc::new(manifest), all_rows))
}

/// Returns the checksum of a file: its XXH3, padded with zeros.
fn checksum(file: &[u8]) -> [u8; 32] {
    let mut checksum = [0; 32];
    checksum[..8].copy_from_slice(&XxHash3_64::oneshot(file).to_le_bytes());
    checksum
}

fn encode_file(rows: &Rows) -> Result<Vec<u8>, CodecError> {
    let mut file = Vec::new();
    codec::encode_into(rows, &mut file)?;
    Ok(file)
}

fn rows(contents: &Contents) -> Vec<Rows> {
    let mut files = vec![Rows::new()];
    let (mut bytes, mut bytes_max) = (0, FIRST_FILE_BYTES);
    for (table, key, value) in contents.records() {
        if bytes >= bytes_max || files.last().is_some_and(|file| file.len() == FILE_ROWS_MAX) {
            files.push(Rows::new());
            (bytes, bytes_max) = (0, FILE_BYTES_MAX.min(2 * bytes_max));
        }
        bytes += key.len() + value.len();
        if let Some(file) = files.last_mut() {
            file.push((table.0, Data(key.clone()), Data(value.clone())));
        }
    }
    files
}

/// Checks a received snapshot against its manifest, and returns its content and the rows of its files.
fn decode(snapshot: &IncomingSnapshot, applied: ReadApplied) -> Result<(Contents, Vec<Rows>), MemorySnapshotError> {
    let IncomingSnapshot { manifest, stream } = snapshot;
    let damaged = |file: &str, reason: &str| MemorySnapshotError::Damaged { file: file.into(), reason: reason.into() };
    if manifest.hash()? != manifest.id {
        return Err(damaged("manifest", "its id is not the hash of its content"));
    }
    let (mut contents, mut files) = (Contents::default(), Vec::new());
    let mut rest = &stream[..];
    for file in &manifest.files {
        let bytes = usize::try_from(file.bytes).unwrap_or(usize::MAX);
        let (read, after) = rest.split_at_checked(bytes).ok_or_else(|| damaged(&file.name, "it ends early"))?;
        rest = after;
        if checksum(read) != file.checksum {
            return Err(damaged(&file.name, "its checksum is wrong"));
        }
        let rows: Rows = codec::decode(read).map_err(|error| damaged(&file.name, &error.to_string()))?;
        let changes = rows.iter().map(|(table, key, value)| (Table(*table), key.0.clone(), Some(value.0.clone())));
        contents.change(&TableBatch { changes: changes.collect() });
        files.push(rows);
    }
    if !rest.is_empty() {
        return Err(damaged("stream", "it has bytes after the last file"));
    }
    if applied(&contents).map_err(MemorySnapshotError::Tables)?.position != manifest.position {
        return Err(damaged("manifest", "the tables have another applied position"));
    }
    Ok((contents, files))
}
