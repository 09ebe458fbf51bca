//! Transfer managers on a simulated network in virtual time, over snapshot stores that check nothing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{SeededRandom, *};
use replica::transfer::{TransferManager, TransferMessage, TransferSettings};

/// Small chunks, so that a short snapshot has many; 20,000 bytes per second.
pub fn settings() -> TransferSettings {
    TransferSettings { chunk_bytes: 100, window_bytes: 1000, bytes_per_second: 20_000, ..TransferSettings::default() }
}

pub fn manifest(index: u64, bytes: u64) -> SnapshotManifest {
    let file = |name: &str, bytes| SnapshotFile { name: name.into(), bytes, checksum: [0; 32] };
    SnapshotManifest {
        id: SnapshotId(u128::from(index)),
        position: LogId { index: LogIndex(index), ballot: Ballot::new(1, NodeId(1)) },
        log_time: LogTime::default(),
        membership: Membership::default(),
        files: vec![file("a", bytes / 3), file("b", bytes - bytes / 3)],
    }
}

/// The content of a snapshot: every byte depends on its offset and on the snapshot.
pub fn content(index: u64, bytes: u64) -> Bytes {
    (0..bytes).map(|at| (at.wrapping_mul(31).wrapping_add(index * 7) % 251) as u8).collect::<Vec<u8>>().into()
}

/// A snapshot store that checks nothing until the installation.
#[derive(Debug, Default)]
pub struct UncheckedStore {
    kept: Mutex<Vec<(Arc<SnapshotManifest>, Bytes)>>,
    incoming: Mutex<Option<(SnapshotManifest, Vec<u8>)>>,
    rejected: Mutex<Option<u64>>,
    full: AtomicBool,
    failed_installs: AtomicU64,
    has_local_ids: AtomicBool,
    preparation_steps: Mutex<u32>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(&'static str);

impl From<Failure> for StoreError {
    fn from(error: Failure) -> StoreError {
        StoreError::recoverable(error)
    }
}

impl UncheckedStore {
    /// Adds a snapshot as the newest.
    pub fn keep(&self, index: u64, bytes: u64) -> Arc<SnapshotManifest> {
        let manifest = Arc::new(manifest(index, bytes));
        self.kept.lock().unwrap().insert(0, (manifest.clone(), content(index, bytes)));
        manifest
    }

    pub fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::SeqCst);
    }

    /// Lets snapshots leave the store under another id, after this many further steps of preparation.
    pub fn use_local_ids(&self, steps: u32) {
        *self.preparation_steps.lock().unwrap() = steps;
        self.has_local_ids.store(true, Ordering::SeqCst);
    }

    pub fn forget(&self, index: u64) {
        self.kept.lock().unwrap().retain(|(manifest, _)| manifest.position.index.0 != index);
    }

    /// Returns how often this store was told that a peer could not install its snapshot.
    pub fn failed_installs(&self) -> u64 {
        self.failed_installs.load(Ordering::SeqCst)
    }

    pub fn reject_installation(&self, index: u64) {
        *self.rejected.lock().unwrap() = Some(index);
    }
}

impl SnapshotStore for UncheckedStore {
    fn take(&self) -> Result<Arc<SnapshotManifest>, StoreError> {
        Err(Failure("the test takes them").into())
    }

    fn portable(&self, snapshot: &Arc<SnapshotManifest>) -> Result<Option<Arc<SnapshotManifest>>, StoreError> {
        let id = SnapshotId(snapshot.id.0 + 1_000_000 * u128::from(self.has_local_ids.load(Ordering::SeqCst)));
        let mut steps = self.preparation_steps.lock().unwrap();
        *steps = steps.saturating_sub(1);
        Ok((*steps == 0).then(|| Arc::new(SnapshotManifest { id, ..(**snapshot).clone() })))
    }

    fn set_in_transfer(&self, _: &[SnapshotId]) {}

    fn report_failed_install(&self) {
        self.failed_installs.fetch_add(1, Ordering::SeqCst);
    }

    fn list(&self) -> Result<Vec<Arc<SnapshotManifest>>, StoreError> {
        Ok(self.kept.lock().unwrap().iter().map(|(manifest, _)| manifest.clone()).collect())
    }

    fn read(&self, id: SnapshotId, offset: u64, bytes_max: usize) -> Result<Option<Bytes>, StoreError> {
        let kept = self.kept.lock().unwrap();
        let Some((manifest, stream)) = kept.iter().find(|(manifest, _)| manifest.id == id) else { return Ok(None) };
        // A read may end with its file.
        let first = manifest.files[0].bytes;
        let end = if offset < first { first } else { manifest.bytes() };
        let end = end.min(offset + bytes_max as u64);
        Ok(Some(stream.slice(offset as usize..end as usize)))
    }

    fn receive(&self, manifest: &SnapshotManifest) -> Result<u64, StoreError> {
        if self.full.load(Ordering::SeqCst) {
            return Err(Failure("no free space").into());
        }
        let mut incoming = self.incoming.lock().unwrap();
        if incoming.as_ref().is_none_or(|(current, _)| current.id != manifest.id) {
            *incoming = Some((manifest.clone(), Vec::new()));
        }
        Ok(incoming.as_ref().unwrap().1.len() as u64)
    }

    fn append(&self, id: SnapshotId, offset: u64, bytes: &[u8]) -> Result<u64, StoreError> {
        let mut incoming = self.incoming.lock().unwrap();
        let (manifest, stream) = incoming.as_mut().ok_or(Failure("nothing is received"))?;
        assert_eq!(manifest.id, id, "a piece of another snapshot");
        assert_eq!(offset, stream.len() as u64, "a gap or a repetition");
        stream.extend_from_slice(bytes);
        Ok(stream.len() as u64)
    }

    fn cancel_receive(&self) {
        *self.incoming.lock().unwrap() = None;
    }

    fn install(&self, id: SnapshotId) -> Result<(), StoreError> {
        let (manifest, stream) = self.incoming.lock().unwrap().take().ok_or(Failure("nothing is received"))?;
        let index = manifest.position.index.0;
        assert_eq!(manifest.id, id);
        assert_eq!(stream, content(index, manifest.bytes()), "installed what was never taken");
        if *self.rejected.lock().unwrap() == Some(index) {
            return Err(Failure("damaged").into());
        }
        Ok(())
    }

    fn installed(&self) -> Result<Option<LogId>, StoreError> {
        Ok(None)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Network {
    pub lost_permille: u64,
    pub doubled_permille: u64,
    pub damaged_permille: u64,
    pub delay_ms_max: u64,
}

pub struct TransferNode {
    pub store: Arc<UncheckedStore>,
    pub manager: TransferManager<UncheckedStore>,
    pub applied: LogIndex,
}

pub struct Simulation {
    pub now: MonoTime,
    /// The number of bytes sent in chunks.
    pub chunk_bytes: u64,
    /// How often a manager requested a new snapshot.
    pub takes: u64,
    network: Network,
    random: SeededRandom,
    nodes: BTreeMap<NodeId, TransferNode>,
    in_flight: BTreeMap<(MonoTime, u64), (NodeId, NodeId, TransferMessage)>,
    numbers: u64,
    requested: Vec<(NodeId, SendSnapshot)>,
    requested_at: MonoTime,
    cuts: Vec<(MonoTime, MonoTime)>,
    crashes: Vec<(MonoTime, NodeId, bool)>,
}

/// How often an engine repeats its request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

impl Simulation {
    pub fn new(seed: u64, network: Network, nodes: u64) -> Simulation {
        let now = MonoTime::from_micros(1_000_000);
        let node = |id| {
            let store = Arc::new(UncheckedStore::default());
            let manager = TransferManager::new(store.clone(), settings(), LogIndex::ZERO);
            (NodeId(id), TransferNode { store, manager, applied: LogIndex::ZERO })
        };
        Simulation {
            now,
            chunk_bytes: 0,
            takes: 0,
            network,
            random: SeededRandom::new(seed),
            nodes: (1..=nodes).map(node).collect(),
            in_flight: BTreeMap::new(),
            numbers: 0,
            requested: Vec::new(),
            requested_at: now,
            cuts: Vec::new(),
            crashes: Vec::new(),
        }
    }

    pub fn node(&mut self, id: NodeId) -> &mut TransferNode {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn applied(&self, id: NodeId) -> LogIndex {
        self.nodes[&id].applied
    }

    pub fn log_needed_from(&self, id: NodeId) -> Option<LogIndex> {
        self.nodes[&id].manager.log_needed_from(self.now)
    }

    pub fn keep(&mut self, id: NodeId, index: u64, bytes: u64) {
        self.node(id).store.keep(index, bytes);
    }

    pub fn request(&mut self, from: NodeId, to: NodeId, at_least: LogIndex) {
        self.requested.push((from, SendSnapshot { to, at_least }));
    }

    pub fn stop_requesting(&mut self) {
        self.requested.clear();
    }

    pub fn cut(&mut self, from: MonoTime, to: MonoTime) {
        self.cuts.push((from, to));
    }

    pub fn crash(&mut self, id: NodeId, when: MonoTime, incoming_survives: bool) {
        self.crashes.push((when, id, incoming_survives));
    }

    pub fn run_until(&mut self, end: MonoTime, done: impl Fn(&Simulation) -> bool) {
        while self.now < end && !done(self) {
            self.run_due_crashes();
            if self.now >= self.requested_at {
                self.requested_at = self.now + REQUEST_INTERVAL;
                for (from, requested) in self.requested.clone() {
                    let arrived = self.applied(requested.to) >= requested.at_least;
                    if !arrived {
                        self.nodes.get_mut(&from).unwrap().manager.send_snapshot(self.now, requested);
                    }
                }
            }
            self.deliver();
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.execute_actions(id);
            }
            let due = self.nodes.values().map(|node| node.manager.deadline()).min().unwrap();
            let arrives = self.in_flight.keys().next().map_or(MonoTime::NEVER, |(at, _)| *at);
            let next = due.min(arrives).min(self.requested_at).min(end);
            self.now = next.max(self.now + Duration::from_micros(100));
        }
    }

    fn run_due_crashes(&mut self) {
        let now = self.now;
        for (_, id, survives) in self.crashes.extract_if(.., |(when, _, _)| *when <= now) {
            let node = self.nodes.get_mut(&id).unwrap();
            if !survives {
                *node.store.incoming.lock().unwrap() = None;
            }
            node.manager = TransferManager::new(node.store.clone(), settings(), node.applied);
        }
    }

    fn deliver(&mut self) {
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= self.now
        {
            let (from, to, message) = first.remove();
            let is_cut = self.cuts.iter().any(|(start, end)| *start <= self.now && self.now < *end);
            if !is_cut {
                let now = self.now;
                self.node(to).manager.on_message(now, from, message);
                self.execute_actions(to);
            }
        }
    }

    fn execute_actions(&mut self, id: NodeId) {
        let now = self.now;
        let node = self.node(id);
        let mut actions = node.manager.poll(now);
        if let Some(manifest) = actions.install.take() {
            let outcome = node.store.install(manifest.id).map_err(|error| error.to_string());
            let outcome = outcome.map(|()| manifest.position.index);
            if let Ok(index) = outcome {
                assert!(index > node.applied, "an older one was installed");
                node.applied = index;
            }
            node.manager.installed(manifest.id, outcome);
            actions.messages.extend(node.manager.poll(now).messages);
        }
        self.takes += u64::from(actions.take);
        for (to, message) in actions.messages {
            self.send(id, to, message);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: TransferMessage) {
        if let TransferMessage::Chunk { bytes, .. } = &message {
            self.chunk_bytes += bytes.0.len() as u64;
        }
        let message: TransferMessage = codec::decode(&codec::encode(&message).unwrap()).unwrap();
        let copies = 1 + u64::from(self.random.below(1000) < self.network.doubled_permille);
        for _ in 0..copies {
            if self.random.below(1000) < self.network.lost_permille {
                continue;
            }
            let mut message = message.clone();
            if let TransferMessage::Chunk { bytes, .. } = &mut message
                && self.random.below(1000) < self.network.damaged_permille
            {
                let mut damaged = bytes.0.to_vec();
                damaged[0] ^= 1;
                bytes.0 = damaged.into();
            }
            let delay = Duration::from_millis(1 + self.random.below(self.network.delay_ms_max + 1));
            self.numbers += 1;
            self.in_flight.insert((self.now + delay, self.numbers), (from, to, message));
        }
    }
}
