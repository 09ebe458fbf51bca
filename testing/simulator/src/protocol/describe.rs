//! Formats the contents of the log as text, for the descriptions of messages and for transcripts.

use std::collections::BTreeSet;

use consensus_api::{Entry, Membership, NodeId, Payload, SharedEntry};
use kv_machine::Command;
use kv_machine::mvcc::{self, LeaseCommand, Op};

use super::entry_data::{Content, EntryData};

const ENTRIES_LISTED_MAX: usize = 5;

/// Formats a command as its key. The suffix `/u3` means that it was authorised under version 3 of the users.
pub fn command(data: &[u8]) -> String {
    let Some(EntryData { users_version, content }) = EntryData::decode(data) else {
        return data.escape_ascii().to_string();
    };
    let text = match content {
        Content::Batch(batch) => {
            batch.requests.iter().map(|request| key(&request.command)).collect::<Vec<_>>().join("+")
        }
        Content::UserChange(_) => "users".into(),
        Content::Expiry(expiry) => format!("expire:{}", expiry.owners.len()),
    };
    text + &users_version.map(|version| format!("/u{version}")).unwrap_or_default()
}

fn key(command: &Command) -> String {
    match command {
        Command::Put { key, .. }
        | Command::PutEphemeral { key, .. }
        | Command::Append { key, .. }
        | Command::Delete { key, .. } => key.0.escape_ascii().to_string(),
        Command::Txn(_) => "txn".into(),
        Command::Mvcc(command) => mvcc_command(command),
        Command::OpenSession { nonce, .. } => format!("open:{nonce:x}"),
        Command::KeepAlive { session, .. } => format!("keep:{session}"),
        Command::CloseSession { session } => format!("close:{session}"),
    }
}

fn mvcc_command(command: &mvcc::Command) -> String {
    match command {
        mvcc::Command::Op(Op::Put(put)) => format!("mvcc-put:{}", put.key.escape_ascii()),
        mvcc::Command::Op(Op::DeleteRange(delete)) => format!("mvcc-delete:{}", delete.keys.start.escape_ascii()),
        mvcc::Command::Op(Op::Range(range)) => format!("mvcc-range:{}", range.keys.start.escape_ascii()),
        mvcc::Command::Op(Op::Txn(_)) => "mvcc-txn".into(),
        mvcc::Command::Compact { revision } => format!("compact:{revision}"),
        mvcc::Command::Lease(LeaseCommand::Grant { lease, .. }) => format!("grant:{}", lease.0),
        mvcc::Command::Lease(LeaseCommand::Renew { lease }) => format!("renew:{}", lease.0),
        mvcc::Command::Lease(LeaseCommand::Revoke { lease }) => format!("revoke:{}", lease.0),
        mvcc::Command::Lease(LeaseCommand::Expire { leader, .. }) => format!("expire:{leader}"),
        mvcc::Command::Publish { node, .. } => format!("publish:{node}"),
        mvcc::Command::SetPeerScheme { node, .. } => format!("peer-scheme:{node}"),
        mvcc::Command::SetAlarm { alarm, .. } => format!("alarm:{}", alarm.kind.name()),
        mvcc::Command::UserOp { user, op } => format!("user{user}:{}", mvcc_command(&mvcc::Command::Op(op.clone()))),
        mvcc::Command::UserLease { user, command } => {
            format!("user{user}:{}", mvcc_command(&mvcc::Command::Lease(command.clone())))
        }
    }
}

pub fn payload(payload: &Payload) -> String {
    match payload {
        Payload::Noop => "noop".into(),
        Payload::Command { data, .. } | Payload::Hedged { data, .. } => command(&data.0),
        Payload::Leader(epoch) => format!("leader:{}", epoch.ballot.node),
        Payload::Membership { membership, .. } => format!("members {}", members(membership)),
        Payload::Tick => "tick".into(),
        Payload::StopSign { engine, .. } => format!("stop:{engine}"),
    }
}

/// Formats a configuration. `v2 1,2,3>2,3,4+5` is version 2: joint consensus from voters 1,2,3 to 2,3,4, with learner
/// 5.
pub fn members(membership: &Membership) -> String {
    let list = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",");
    let Membership { version, voters, outgoing, learners, .. } = membership;
    let from = if outgoing.is_empty() { String::new() } else { format!("{}>", list(outgoing)) };
    let with = if learners.is_empty() { String::new() } else { format!("+{}", list(learners)) };
    format!("v{version} {from}{}{with}", list(voters))
}

pub(crate) fn entry(entry: &Entry) -> String {
    format!("{}@{} {}", entry.index, entry.ballot, payload(&entry.payload))
}

/// Formats entries as `index@ballot value`.
pub fn entries(entries: &[SharedEntry]) -> String {
    match entries {
        [first, .., last] if entries.len() > ENTRIES_LISTED_MAX => {
            format!("{} … {} ({} entries)", entry(first), entry(last), entries.len())
        }
        _ => entries.iter().map(|each| entry(each)).collect::<Vec<_>>().join(", "),
    }
}
