//! The lines of a trace. Each is an object whose `kind` names a call of [`Protocol`] or an input, or is `Start` or `End`.

use std::any::Any;
use std::collections::BTreeMap;

use consensus_api::{
    EngineConfig, HardState, LogIndex, LogTime, Payload, Protocol, ProtocolInput, ProtocolOutput, QuorumView,
    Recovered, Write, codec,
};
use engine_core::direct_acks;
use engine_core::local_reads::{LOCAL_READS_CLOCK_SKEW_MS, LOCAL_READS_HOLD_MS};
use engine_multipaxos::MultiPaxosProtocol;
use engine_multipaxos::message::NewLeader;
use engine_multipaxos::options::RECONFIGURATION_WINDOW;
use engine_quepaxa::register::StoredRegister;
use serde::Serialize;
use serde_json::{Value, json};
use simulator::Case;
use simulator::protocol::Family;
use simulator::schedule::Knobs;

pub(crate) fn start(case: &Case, knobs: &Knobs, family: Family) -> Value {
    let nodes = knobs.nodes + knobs.spare_nodes;
    let has_direct_acks = |node: &u64| {
        direct_acks::enabled_by(&knobs.options).is_some() && knobs.without_direct_acks.is_none_or(|it| it.0 != *node)
    };
    json!({
        "kind": "Start",
        "family": format!("{family:?}"),
        "profile": case.profile.to_string(),
        "nodes": nodes,
        "founders": knobs.nodes,
        "write_quorum": knobs.write_quorum.fixed_size(),
        "window": knobs.options.number(&RECONFIGURATION_WINDOW),
        "direct_acks": (1..=nodes).filter(has_direct_acks).collect::<Vec<_>>(),
        "hold_ms": knobs.options.number(&LOCAL_READS_HOLD_MS),
        "skew_ms": knobs.options.number(&LOCAL_READS_CLOCK_SKEW_MS),
        "options": format!("{:?}", knobs.options),
    })
}

/// `failure` is what the simulator's own checks have found.
pub(crate) fn end(failure: Option<String>) -> Value {
    json!({ "kind": "End", "failure": failure })
}

pub(crate) fn recover(config: &EngineConfig, recovered: &Recovered) -> Value {
    let log = &recovered.log;
    json!({
        "kind": "Recover",
        "boot": config.boot,
        "base": recovered.base,
        "applied": recovered.applied,
        "membership": recovered.membership,
        "ballot": log.hard_state.as_deref().map(ballot),
        "new_leader": NewLeader::stored_in(log.hard_state.as_deref()).ok(),
        "commit": log.commit,
        "ballots": log.ballots.iter_from(LogIndex::ZERO).collect::<Vec<_>>(),
        "tail": log.tail,
        "registers": log.slot_states.iter().map(|(slot, state)| (slot.0, register(state))).collect::<BTreeMap<_, _>>(),
    })
}

/// Returns `None` for the two inputs that only tell the protocol the time and the state of its disk.
pub(crate) fn input<M: Serialize>(input: &ProtocolInput<M>) -> Option<Value> {
    Some(match input {
        ProtocolInput::Clock { .. } | ProtocolInput::DiskStalled { .. } => return None,
        // A suspicion only changes timers, which the specifications leave open.
        ProtocolInput::Tick | ProtocolInput::SuspectLeader { .. } => json!({ "kind": "Tick" }),
        ProtocolInput::Message { from, message } => json!({ "kind": "Message", "from": from, "message": message }),
        ProtocolInput::ReadIndex { context, mode } => {
            json!({ "kind": "ReadIndex", "context": context, "mode": format!("{mode:?}") })
        }
        ProtocolInput::Stored { run } => json!({ "kind": "Stored", "run": run }),
        ProtocolInput::Campaign => json!({ "kind": "Campaign" }),
        ProtocolInput::StepDown => json!({ "kind": "StepDown" }),
        ProtocolInput::ResumeLeadership => json!({ "kind": "ResumeLeadership" }),
        ProtocolInput::Persisted { write } => json!({ "kind": "Persisted", "write": write.0 }),
        ProtocolInput::EntriesRead { entries, .. } => json!({ "kind": "EntriesRead", "entries": entries }),
        ProtocolInput::SnapshotInstalled { base, membership, .. } => {
            json!({ "kind": "SnapshotInstalled", "base": base, "membership": membership })
        }
        ProtocolInput::Trimmed { base } => json!({ "kind": "Trimmed", "base": base }),
    })
}

pub(crate) fn append(payload: &Payload, log_time: LogTime, is_accepted: bool) -> Value {
    json!({ "kind": "Append", "payload": payload, "log_time": log_time, "accepted": is_accepted })
}

pub(crate) fn output<M: Serialize>(output: &ProtocolOutput<M>, view: Option<QuorumView<'_>>) -> Value {
    let view = view.map(|QuorumView { members, members_after, .. }| {
        json!({ "voters": members.voters, "outgoing": members.outgoing, "members_after": members_after })
    });
    let messages = output.messages.iter().map(|it| json!({ "to": it.to, "after": it.after.0, "message": it.message }));
    let reads = output.read_states.iter().map(|it| json!({ "context": it.context, "index": it.index }));
    json!({
        "kind": "Output",
        "write": output.write.as_ref().map(write),
        "messages": messages.collect::<Vec<_>>(),
        "commit": output.commit_index,
        "reads": reads.collect::<Vec<_>>(),
        "view": view,
    })
}

/// The projection of a protocol's state. Its log follows from its writes.
pub(crate) fn state<P: Protocol>(protocol: &P) -> Value {
    let status = protocol.status();
    json!({
        "role": status.role,
        "leader": status.leader,
        "suspended": protocol.leadership().is_suspended,
        "ballot": status.ballot,
        "commit": status.commit_index,
        "last": status.last_index,
        "base": status.base_index,
        "voters": status.membership.voters,
        "progress": status.progress,
        "paxos": (protocol as &dyn Any).downcast_ref::<MultiPaxosProtocol>().map(MultiPaxosProtocol::projection),
    })
}

fn write(write: &Write) -> Value {
    let registers = write.slot_states.iter().map(|(slot, state)| (slot.0, state.as_deref().map(register)));
    json!({
        "id": write.id.0,
        "ballot": write.hard_state.as_deref().map(ballot),
        "remove_from": write.remove_from,
        "entries": write.entries.iter().collect::<Vec<_>>(),
        "registers": registers.collect::<BTreeMap<_, _>>(),
        "commit": write.commit,
    })
}

fn ballot(hard_state: &[u8]) -> Value {
    HardState::decode(Some(hard_state)).map_or_else(|error| json!(error.to_string()), |state| json!(state.ballot))
}

/// Only QuePaxa has slot states.
fn register(slot_state: &[u8]) -> Value {
    codec::decode::<StoredRegister>(slot_state)
        .map_or_else(|error| json!(error.to_string()), |register| json!(register))
}
