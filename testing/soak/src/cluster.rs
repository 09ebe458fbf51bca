//! A cluster whose nodes have disks that can fail, and links that can be cut.
//!
//! The cluster starts with three or five members, which reach each other through a relay. Nodes that join later are
//! connected directly. The nodes in [`PERMANENT`] are never removed, so that clients always know some members.

use std::collections::BTreeMap;
use std::fs;
use std::io::{PipeReader, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_client::protocol::{MemberRequest, MembersReply, SwitchRequest};
use kv_client::{HttpClient, WriteOptions};
use local_cluster::{Api, LocalCluster};
use power_loss::{Clock, Disk, UnsyncedData, library_beside};
use tokio::net::unix::pipe;

use crate::damage::damage_table_file;
use crate::live_data::{HISTORY_BYTES, MEMORY_BYTES, SNAPSHOT_BYTES};
use crate::run::Run;
use crate::schedule::Profile;
use crate::{BoxError, Engine};

pub(crate) const PERMANENT: [u64; 2] = [1, 2];
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const READY_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Cluster {
    pub(crate) processes: LocalCluster,
    pub(crate) profile: Profile,
    /// The time that a node may take to copy the store from a peer.
    pub(crate) copy_limit: Duration,
    pub(crate) founders: Vec<u64>,
    pub(crate) disks: BTreeMap<u64, Disk>,
    /// The unread stderr pipe of each node.
    unread: BTreeMap<u64, PipeReader>,
    directory: PathBuf,
    library: PathBuf,
    last_id: u64,
}

/// Repeats an attempt until it succeeds. Returns `None` if the time limit passes first.
pub(crate) async fn within<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let repeated = async {
        loop {
            if let Some(found) = attempt().await {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, repeated).await.ok()
}

/// Returns the wall clock of the node on this disk.
pub(crate) fn clock_beside(disk: &Disk) -> Clock {
    Clock::at(disk.root().with_file_name("clock"))
}

/// Returns flags that make snapshots so frequent that new nodes and nodes that were down need a snapshot, also if the
/// clients are throttled.
fn snapshot_flags(throttle: u32) -> [String; 2] {
    let (entries, tail_entries) = (5000_u32.div_ceil(throttle), 1000_u32.div_ceil(throttle));
    [format!("--snapshot-entries={entries}"), format!("--log-tail-entries={tail_entries}")]
}

/// Returns the flags that the model of a long run assumes. With them, the caches and the history fill within minutes.
fn long_flags() -> Vec<String> {
    let (memory_mb, history_mb) = (MEMORY_BYTES >> 20, HISTORY_BYTES >> 20);
    vec![
        format!("--memory-mb={memory_mb}"),
        format!("--history-mb={history_mb}"),
        format!("--snapshot-bytes={SNAPSHOT_BYTES}"),
    ]
}

fn disk_dir(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("disk{id}"))
}

impl Cluster {
    pub(crate) async fn start(program: &Path, run: &Run, directory: &Path) -> Result<Cluster, BoxError> {
        let Run { engine, seed, profile, throttle, .. } = *run;
        let (count, flags) = match profile {
            Profile::Changing => (3, Vec::new()),
            Profile::Long => (5, long_flags()),
        };
        let mut processes = LocalCluster::new(program, engine, count, directory)?;
        processes.flags = snapshot_flags(throttle).into_iter().chain(flags).collect();
        processes.enable_etcd()?;
        processes.add_relay(seed).await?;
        let mut cluster = Cluster {
            processes,
            profile,
            copy_limit: Duration::ZERO,
            founders: (1..=count).collect(),
            disks: BTreeMap::new(),
            unread: BTreeMap::new(),
            directory: directory.to_owned(),
            library: library_beside(program)?,
            last_id: count,
        };
        (1..=count).try_for_each(|id| cluster.start_on_new_disk(id))?;
        cluster.processes.wait_in_sync().await?;
        Ok(cluster)
    }

    /// Gives a new node its disk and its clock, and starts it.
    fn start_on_new_disk(&mut self, id: u64) -> Result<(), BoxError> {
        let disk = Disk::new(&disk_dir(&self.directory, id))?;
        let environment = disk.environment(&self.library).into_iter().chain([clock_beside(&disk).environment()]);
        self.processes.node(id).place_on_disk(disk.root(), environment);
        self.disks.insert(id, disk);
        Ok(self.processes.start(id)?)
    }

    /// Returns the ids of all members, in order. Members that are down are included.
    pub(crate) fn members(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    pub(crate) fn others(&self, except: u64) -> Vec<u64> {
        self.members().into_iter().filter(|id| *id != except).collect()
    }

    pub(crate) fn client(&self, nodes: &[u64]) -> Result<HttpClient, BoxError> {
        Ok(HttpClient::new(nodes.iter().map(|id| self.processes.http(*id)))?)
    }

    /// Writes over HTTP through these nodes, and with a new Rust client through the leader, until both writes succeed.
    /// Returns how long that took, or the client that has not succeeded within `limit`.
    pub(crate) async fn serves(&self, nodes: &[u64], limit: Duration) -> Result<Result<Duration, Api>, BoxError> {
        let (http, since) = (self.client(nodes)?, Instant::now());
        let builder = self.processes.client_builder(&self.members()).request_timeout(REQUEST_TIMEOUT);
        let options = WriteOptions { timeout: REQUEST_TIMEOUT, ..WriteOptions::default() };
        // All attempts use one client. Its first write takes two commits, one of which opens the session. If syncs take
        // a second, these can outlast the request timeout, so that a new client for each attempt may never succeed.
        let write_natively = async {
            let native = within(limit, async || builder.clone().connect().await.ok()).await?;
            within(limit.saturating_sub(since.elapsed()), async || native.put("served", "yes").await.ok()).await
        };
        // The two clients run side by side. In a row, their time would grow with the number of APIs.
        let (by_http, by_native) = tokio::join!(
            within(limit, async || http.put(b"served", Bytes::from_static(b"yes"), options).await.ok()),
            write_natively,
        );
        Ok(by_http.ok_or(Api::Http).and(by_native.ok_or(Api::Native)).map(|_| since.elapsed()))
    }

    /// Waits until all members are ready. Returns the members that are not ready in time.
    pub(crate) async fn not_ready(&self, limit: Duration) -> Vec<u64> {
        let deadline = Instant::now() + limit;
        let mut missing = Vec::new();
        for id in self.members() {
            let is_ready = async || self.processes.is_ready(id).await.then_some(());
            // A ready node has time to respond even if another node has used up the limit.
            let left = deadline.saturating_duration_since(Instant::now()).max(READY_TIMEOUT);
            if within(left, is_ready).await.is_none() {
                missing.push(id);
            }
        }
        missing
    }

    /// Returns the digests of all members, once they have the same applied index.
    pub(crate) async fn digests(&self, limit: Duration) -> Option<BTreeMap<u64, String>> {
        within(limit, async || self.processes.digests(&self.members(), REQUEST_TIMEOUT).await).await
    }

    /// Kills a node and removes what it has not synced.
    pub(crate) fn lose_power(&mut self, id: u64, unsynced: UnsyncedData) -> Result<(), BoxError> {
        self.processes.kill(id)?;
        self.disks[&id].lose_power(unsynced)?;
        Ok(())
    }

    /// Kills a node and damages a file of its tables. Returns a description of the damage.
    pub(crate) fn damage_tables(&mut self, id: u64, seed: u64) -> Result<String, BoxError> {
        self.processes.kill(id)?;
        let damage = damage_table_file(&self.processes.data_dir(id), seed)?;
        // Make the damage durable, because a later power loss cannot handle synced bytes that have changed.
        self.disks.insert(id, Disk::new(&disk_dir(&self.directory, id))?);
        Ok(damage)
    }

    /// Waits until `kv-service verify` finds no damage at a node. Returns `None` if `limit` passes first.
    pub(crate) async fn wait_until_intact(&self, id: u64, limit: Duration) -> Option<()> {
        let is_intact = async || {
            let mut command = tokio::process::Command::from(self.processes.program_command());
            command.arg("verify").env("QUORATE_ENDPOINTS", self.processes.http(id)).kill_on_drop(true);
            command.output().await.ok()?.status.success().then_some(())
        };
        within(limit, is_intact).await
    }

    /// Adds a line to a node's log.
    pub(crate) fn log(&self, id: u64, line: &str) -> Result<(), BoxError> {
        Ok(self.processes.open_log(id)?.write_all(format!("\n{line}\n").as_bytes())?)
    }

    /// Restarts a node with its standard error connected to a full pipe that nobody reads.
    pub(crate) async fn restart_unread(&mut self, id: u64) -> Result<(), BoxError> {
        let (reader, writer) = std::io::pipe()?;
        self.processes.kill(id)?;
        self.processes.start_with_stderr(id, writer.into())?;
        // Open the pipe again to fill it without blocking, because the node's own end must stay blocking.
        let filler = pipe::OpenOptions::new().open_sender(format!("/proc/self/fd/{}", reader.as_raw_fd()))?;
        filler.writable().await?;
        while filler.try_write(&[b'\n'; 4096]).is_ok() {}
        self.unread.insert(id, reader);
        Ok(())
    }

    /// Copies the unread stderr output, and all later output, into the logs.
    pub(crate) fn read_output(&mut self) -> Result<(), BoxError> {
        for (id, mut output) in std::mem::take(&mut self.unread) {
            let mut log = self.processes.open_log(id)?;
            // The thread ends when the node exits.
            std::thread::spawn(move || std::io::copy(&mut output, &mut log));
        }
        Ok(())
    }

    /// Starts a new node, which joins as a voter or stays a learner. Returns its id once it is a member.
    pub(crate) async fn add(&mut self, learner: bool, limit: Duration) -> Result<Option<u64>, BoxError> {
        let Ok(leader) = tokio::time::timeout(limit, self.processes.wait_for_leader()).await else { return Ok(None) };
        self.last_id += 1;
        let id = self.last_id;
        self.processes.add_joining_node(id, leader?, if learner { &["--learner"] } else { &[] })?;
        self.start_on_new_disk(id)?;
        let is_in = |members: &MembersReply| members.members.iter().any(|it| it.id == id && (learner || it.voter));
        Ok(self.wait_for_members(limit, is_in).await?.map(|()| id))
    }

    /// Makes the learner `new` a voter in the place of `old`, in one change, and discards `old`.
    pub(crate) async fn replace(&mut self, old: u64, new: u64, limit: Duration) -> Result<Option<()>, BoxError> {
        let client = self.client(&PERMANENT)?;
        let request = MemberRequest { id: new, replaces: Some(old), ..MemberRequest::default() };
        let replaced = within(limit, async || client.add_member(&request, REQUEST_TIMEOUT).await.ok()).await;
        if replaced.is_none() { Ok(None) } else { self.discard(old).map(Some) }
    }

    /// Removes a member and discards it.
    pub(crate) async fn remove(&mut self, id: u64, limit: Duration) -> Result<Option<()>, BoxError> {
        let client = self.client(&PERMANENT)?;
        let removed = within(limit, async || client.remove_member(id, REQUEST_TIMEOUT).await.ok()).await;
        if removed.is_none() { Ok(None) } else { self.discard(id).map(Some) }
    }

    /// Switches the engine through this node, even if slow links or disks make members lag. `choice` selects one of the
    /// other engines.
    pub(crate) async fn switch_engine(&self, at: u64, choice: u64, limit: Duration) -> Result<Option<()>, BoxError> {
        let client = self.client(&[at])?;
        let current = client.engine(limit).await?.engine;
        let others: Vec<&str> = Engine::All.names().iter().copied().filter(|name| *name != current).collect();
        let engine = others[choice as usize % others.len()].to_owned();
        let request = SwitchRequest { engine, force: true, dry_run: false };
        Ok(within(limit, async || client.switch_engine(&request, limit).await.ok().map(drop)).await)
    }

    async fn wait_for_members(
        &self,
        limit: Duration,
        is_reached: impl Fn(&MembersReply) -> bool,
    ) -> Result<Option<()>, BoxError> {
        let client = self.client(&PERMANENT)?;
        let members = async || client.members(REQUEST_TIMEOUT).await.ok();
        Ok(within(limit, async || members().await.filter(|found| !found.changing && is_reached(found)).map(drop)).await)
    }

    /// Kills a node and deletes its disk. Its log stays.
    fn discard(&mut self, id: u64) -> Result<(), BoxError> {
        self.processes.discard(id)?;
        self.disks.remove(&id);
        Ok(fs::remove_dir_all(disk_dir(&self.directory, id))?)
    }
}
