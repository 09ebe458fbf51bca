//! Transcripts: events as text.
//!
//! ```text
//!   2 receives RequestVote from 1          a cause
//!     2 writes w1: ballot 1.1              its effects, indented
//!   2 syncs w1
//!     2 → 1 Vote 1.1 granted               a sent message; a lost one is struck through
//! ```

use consensus_api::{HardState, MonoTime, NodeId, ReadMode, Role, RoleChange, Write, decode_ballot};

use crate::checks::{SessionNews, StoreNews};
use crate::faults::ResidualFault;
use crate::protocol::describe::entry;
pub use crate::protocol::describe::{command, entries, members, payload};
use crate::trace::{DropReason, Event, Packet, ReadPath};

fn write(write: &Write) -> String {
    let mut parts = Vec::new();
    if let Some(hard_state) = &write.hard_state {
        parts.push(match decode_ballot(Some(hard_state)) {
            Ok(ballot) => format!("ballot {ballot}"),
            Err(error) => error.to_string(),
        });
    }
    if write.hard_state.as_deref().and_then(HardState::extension).is_some() {
        parts.push("protocol state".to_owned());
    }
    if let Some(index) = write.remove_from {
        parts.push(format!("remove {index}…"));
    }
    if !write.entries.is_empty() {
        parts.push(entries(&write.entries));
    }
    for (is_stored, what) in [(true, "registers"), (false, "remove registers")] {
        let slots = write.slot_states.iter().filter(|(_, state)| state.is_some() == is_stored);
        let slots: Vec<String> = slots.map(|(index, _)| index.to_string()).collect();
        if !slots.is_empty() {
            parts.push(format!("{what} {}", slots.join(", ")));
        }
    }
    format!("writes {}: {}", write.id, parts.join("; "))
}

/// Formats a node's role as a verb.
pub fn role_text(role: Role, leader: Option<NodeId>) -> String {
    match (role, leader) {
        (Role::Leader, _) => "leads".into(),
        (Role::Follower, Some(leader)) => format!("follows {leader}"),
        (Role::Follower, None) => "has no leader".into(),
        (Role::Candidate, _) => "is a candidate".into(),
        (Role::Learner, Some(leader)) => format!("learns from {leader}"),
        (Role::Learner, None) => "is a learner without a leader".into(),
    }
}

fn strike_through(text: &str) -> String {
    text.chars().flat_map(|c| [c, '\u{336}']).collect()
}

fn packet(packet: &Packet) -> String {
    format!("{} → {} {}", packet.from, packet.to, packet.message.describe())
}

/// A read mode, as scripts spell it.
fn read_mode(mode: ReadMode) -> &'static str {
    match mode {
        ReadMode::Index => "index",
        ReadMode::Lease => "lease",
        ReadMode::Log => "log",
        ReadMode::Quorum => "quorum",
        ReadMode::Local => "local",
    }
}

fn session(node: NodeId, news: &SessionNews) -> String {
    match news {
        SessionNews::Opened(session) => format!("{node} opens session {session}"),
        SessionNews::Expired(session) => format!("{node} finds session {session} expired"),
        SessionNews::Responded { session, number } => {
            format!("{node} answers duplicate request {number} of session {session}")
        }
        SessionNews::Forgotten { session, number } => {
            format!("{node} has forgotten request {number} of session {session}")
        }
    }
}

fn store(news: StoreNews) -> String {
    match news {
        StoreNews::MvccOperation => "executes a multi-version operation".into(),
        StoreNews::MvccTransaction => "executes a multi-version transaction".into(),
        StoreNews::Compacted => "compacts the history".into(),
        StoreNews::LeaseGranted(lease) => format!("grants etcd lease {}", lease.0),
        StoreNews::LeaseRenewed(lease) => format!("renews etcd lease {}", lease.0),
        StoreNews::LeaseRevoked(lease, keys) => format!("revokes etcd lease {} with {keys} keys", lease.0),
        StoreNews::LeaseExpired(lease, keys) => format!("expires etcd lease {} with {keys} keys", lease.0),
        StoreNews::UsersChanged(version) => format!("changes the users to version {version}"),
        StoreNews::Outdated(version) => {
            format!("skips an entry that was authorised under version {version} of the users")
        }
    }
}

fn at(node: Option<NodeId>) -> String {
    node.map(|node| format!(" at {node}")).unwrap_or_default()
}

fn residual_fault(how: ResidualFault) -> String {
    match how {
        ResidualFault::Down => "down".into(),
        ResidualFault::Paused => "paused".into(),
        ResidualFault::NoInbound => "without incoming messages".into(),
        ResidualFault::NoOutbound => "without outgoing messages".into(),
        ResidualFault::ConnectedOnlyTo(link) => format!("connected only to {link}"),
        ResidualFault::SlowDisk(times) => format!("with a disk {times} times as slow"),
        ResidualFault::ClockDrift(ppm) => format!("with a clock drift of {ppm} ppm"),
    }
}

fn cause(event: &Event) -> Option<String> {
    Some(match event {
        Event::Ticked(node) => format!("{node} ticks"),
        Event::Campaigned(node) => format!("{node} receives a request to campaign"),
        Event::Hinted(node, peer) => format!("{node} receives a hint that {peer} has crashed"),
        Event::Proposed(id, data) => format!("{} receives proposal {id}: {}", id.origin, command(data)),
        Event::ReadRequested(id, ReadMode::Index) => format!("{} receives read {id}", id.origin),
        Event::ReadRequested(id, mode) => format!("{} receives read {id}, mode {}", id.origin, read_mode(*mode)),
        Event::MembershipRequested(id, target) => {
            format!("{} receives membership change {id}: {}", id.origin, members(target))
        }
        Event::TransferRequested(id, Some(to)) => format!("{} receives leader transfer {id} to {to}", id.origin),
        Event::SwitchRequested(id, to) => format!("{} receives switch {id} to {to}", id.origin),
        Event::TransferRequested(id, None) => format!("{} receives leader transfer {id}", id.origin),
        Event::ChangeInterrupted(node) => format!("{node} crashed during a membership change"),
        Event::Transferred(leader) => format!("leadership was transferred to {leader}"),
        Event::StaleRead(node) => format!("{node} serves a stale read"),
        Event::HistoryRead(node, revision) => format!("{node} serves a read at revision {revision}"),
        Event::HistoryCompacted(node, revision) => format!("{node} rejects a read at revision {revision} as compacted"),
        Event::Watched(node, changes) => format!("{node} sends {changes} changes to a watch"),
        Event::WatchCompacted(node, first) => format!("{node} refuses a watch: its changes begin at revision {first}"),
        Event::Received(Packet { from, to, message, .. }) => {
            format!("{to} receives {} from {from}", message.name())
        }
        Event::Duplicated(duplicated) => format!("{} is duplicated", packet(duplicated)),
        Event::Synced(node, write) => format!("{node} syncs {write}"),
        Event::Applied(node, index) => format!("{node} applied {index}"),
        Event::EntriesRead(node, count) => format!("{node} has read {count} entries from its log"),
        Event::Trimmed(node, index) => format!("{node} has trimmed its log through {index}"),
        Event::InstallReported(node, index) => format!("{node} continues from a snapshot through {index}"),
        Event::LogTrimmed { node, through, entries } => {
            format!("{node} trims {entries} entries through {through}")
        }
        Event::SnapshotTaken(node, index) => format!("{node} takes a snapshot through {index}"),
        Event::NoSnapshotSpace(node) => format!("{node} has no space for a snapshot"),
        Event::SnapshotInstalled(node, index) => format!("{node} installs a snapshot through {index}"),
        Event::InstallFailed(node, why) => format!("{node} cannot install a snapshot: {why}"),
        Event::SnapshotRejected(node, why) => format!("{node} rejects a snapshot: {why}"),
        Event::TransferReceived(from, to, words) => format!("{to} receives from {from}: {words}"),
        Event::ChunkCorrupted(node) => format!("a snapshot chunk from {node} is corrupted"),
        Event::Crashed { node, lost, kept } => format!("{node} crashes ({kept} unsynced writes kept, {lost} lost)"),
        Event::Restarted(node, boot) => format!("{node} starts, boot {boot}"),
        Event::Paused(node) => format!("{node} is paused"),
        Event::Resumed(node) => format!("{node} resumes"),
        Event::Cut(from, to) => format!("{from} → {to} is cut"),
        Event::LinkRestored(from, to) => format!("{from} → {to} is restored"),
        Event::Delayed(from, to, 0) => format!("{from} → {to} is no longer delayed"),
        Event::Delayed(from, to, ms) => format!("{from} → {to} is delayed by {ms} ms"),
        Event::LinksRestored => "all links are restored".into(),
        Event::FaultOccurred(kind, node) => format!("{kind}{} occurs", at(*node)),
        Event::FaultWorsened(node) => format!("the gradual fault{} doubles", at(*node)),
        Event::FaultEnded(kind, node) => format!("{kind}{} ends", at(*node)),
        Event::DiskFailed(node, error) => format!("{node} stops: {error}"),
        Event::StartFailed(node, error) => format!("{node} does not start: {error}"),
        Event::ResidualFault(node, how) => format!("{node} stays {}", residual_fault(*how)),
        Event::TailTruncated { node, found, kept } => {
            format!("{node} recovers {kept} of {found} unsynced records")
        }
        _ => return None,
    })
}

pub(crate) fn drop_reason(why: DropReason) -> &'static str {
    match why {
        DropReason::InTransit => "lost",
        DropReason::NodeDown => "node down",
        DropReason::ByScript => "dropped",
        DropReason::LinkFull => "link full",
        DropReason::NotConnected => "not connected",
    }
}

fn effect(event: &Event) -> String {
    match event {
        Event::Sent(sent) => packet(sent),
        Event::Dropped(lost, why) => format!("{} ({})", strike_through(&packet(lost)), drop_reason(*why)),
        Event::Wrote(node, it) => format!("{node} {}", write(it)),
        Event::Role(node, RoleChange { role, leader, ballot }) => {
            format!("{node} {}, at {ballot}", role_text(*role, *leader))
        }
        Event::Committed(node, committed) => format!("{node} commits {}", entries(committed)),
        Event::Acknowledged(id, index) => format!("{} acknowledges {id} at {index}", id.origin),
        Event::Rejected(rejected) => format!("{} rejects {}: {}", rejected.id.origin, rejected.id, rejected.reason),
        Event::ReadServed(id, index, ReadPath::Lease) => {
            format!("{} serves read {id} at {index}, by its lease", id.origin)
        }
        Event::ReadServed(id, index, _) => format!("{} serves read {id} at {index}", id.origin),
        Event::PeersChanged(node, connected_peers) => {
            format!(
                "{node} connects to {}",
                connected_peers.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",")
            )
        }
        Event::MembershipChosen(settled, _) => format!("chosen: members {}", members(settled)),
        Event::MembershipApplied(node, entry, true) => format!("{node} skips {}, which is void", self::entry(entry)),
        Event::MembershipApplied(node, entry, false) => format!("{node} applies {}", self::entry(entry)),
        Event::Session(node, news) => session(*node, news),
        Event::Store(node, news) => format!("{node} {}", store(*news)),
        Event::MvccRead(node) => format!("{node} reads the key through the multi-version API"),
        Event::FastPath(node, entries) => format!("{node} applies {entries} entries on the fast path"),
        Event::LogReadRequested(node, wanted) => format!("{node} reads {}…{} from its log", wanted.first, wanted.last),
        Event::SnapshotRequested(node, wanted) => {
            format!("{node} needs a snapshot through at least {} for {}", wanted.at_least, wanted.to)
        }
        Event::TransferStarted(node) => format!("{node} starts sending a snapshot"),
        Event::TransferSent(from, to, words) => format!("{from} → {to} {words}"),
        Event::TransferDropped(from, to, words, _) => strike_through(&format!("{from} → {to} {words}")),
        other => cause(other).unwrap_or_default(),
    }
}

/// Returns whether the event is a cause, and its line without indentation.
pub(crate) fn line(event: &Event) -> (bool, String) {
    cause(event).map_or_else(|| (false, effect(event)), |line| (true, line))
}

/// Returns one line for each event, omitting ticks and applied entries that have no effect.
pub fn lines(events: &[(MonoTime, Event)]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut events = events.iter().map(|(_, event)| event).peekable();
    while let Some(event) = events.next() {
        match cause(event) {
            Some(line) => {
                let has_effect = events.peek().is_some_and(|next| cause(next).is_none());
                let is_minor = matches!(event, Event::Ticked(_) | Event::Applied(..));
                if has_effect || !is_minor {
                    lines.push(line);
                }
            }
            None => lines.push(format!("  {}", effect(event))),
        }
    }
    lines
}

/// Returns one line for each event, with its time.
pub fn timed_lines(events: &[(MonoTime, Event)]) -> Vec<String> {
    let line = |(at, event): &(MonoTime, Event)| match cause(event) {
        Some(cause) => format!("{at} {cause}"),
        None => format!("{at}   {}", effect(event)),
    };
    events.iter().map(line).collect()
}

/// Whether a summary shows the event.
pub fn is_important(event: &Event) -> bool {
    !matches!(
        event,
        Event::Ticked(_)
            | Event::Received(_)
            | Event::Synced(..)
            | Event::Applied(..)
            | Event::Sent(_)
            | Event::Dropped(..)
            | Event::Wrote(..)
    )
}
