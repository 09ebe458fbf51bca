//! A lease and a session expire in time, and never early, as a client measures it: in the world's time, while other
//! clients keep writing.
//!
//! ```text
//!   writes ──▶ grant ──▶ acknowledged ──── time to live ────▶ 0.1 s and two commits ──▶
//!                └──────── time to live ────────▶ it expires in this span
//! ```
//!
//! The probe needs a cluster without faults. An outage does not count against a time to live.

use std::time::Duration;

use consensus_api::{Ballot, Data, MonoTime, NodeId, RequestId};
use kv_machine::mvcc::{self, LeaseCommand, LeaseId};
use kv_machine::{Command, Expect, KvReader};

use super::ClientError;
use super::propose::propose;
use crate::checks::Violation;
use crate::exemptions::Exemption;
use crate::world::World;

/// The time between two calls of [`ExpiryProbe::step`].
pub const STEP: Duration = Duration::from_millis(20);
/// The writes begin this long before the grants.
const WARM_UP: Duration = Duration::from_millis(300);
/// No other client of the simulator uses this time to live.
const TTL: Duration = Duration::from_secs(3);
const LEASE: LeaseId = LeaseId(1 << 40);
/// The bound that `docs/etcd.md` gives. It adds two commits: of the grant at the leader, and of the expiry.
const LATE_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Lease,
    Session,
}

impl Kind {
    fn grant(self) -> Command {
        match self {
            Kind::Lease => mvcc::Command::Lease(LeaseCommand::Grant { lease: LEASE, ttl_s: TTL.as_secs() }).into(),
            Kind::Session => Command::open_session(1000 * TTL.as_secs()),
        }
    }

    fn exists(self, reader: &KvReader) -> bool {
        match self {
            Kind::Lease => reader.lease(LEASE, false).is_some(),
            Kind::Session => {
                reader.open_sessions(None, usize::MAX).sessions.iter().any(|it| it.ttl_ms == 1000 * TTL.as_secs())
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    Unrequested,
    Requested { id: RequestId, at: MonoTime, ballot: Option<Ballot> },
    Granted { requested_at: MonoTime, at: MonoTime, ballot: Option<Ballot> },
    Expired,
}

#[derive(Debug)]
pub struct ExpiryProbe {
    holder: NodeId,
    // Each writer with its last write.
    writers: Vec<(NodeId, Option<RequestId>)>,
    began_at: MonoTime,
    states: [(Kind, State); 2],
}

impl ExpiryProbe {
    /// Creates a probe that gets its lease and its session at `holder`, and has one write in progress at each writer.
    pub fn new(holder: NodeId, writers: Vec<NodeId>, now: MonoTime) -> ExpiryProbe {
        let states = [Kind::Lease, Kind::Session].map(|kind| (kind, State::Unrequested));
        let writers = writers.into_iter().map(|writer| (writer, None)).collect();
        ExpiryProbe { holder, writers, began_at: now, states }
    }

    /// Makes the next writes, and checks the lease and the session. Returns whether both have expired.
    ///
    /// # Errors
    /// The violation `expiry` if either expires early or late.
    pub fn step(&mut self, world: &mut World) -> Result<bool, ClientError> {
        for (writer, write) in &mut self.writers {
            if write.is_none_or(|id| world.acknowledged_at(id).is_some() || world.is_rejected(id)) {
                let put = Command::Put { key: Data::from("probe"), value: Data::from("load"), expect: Expect::Any };
                *write = propose(world, *writer, put)?;
            }
        }
        if world.now().since(self.began_at) >= WARM_UP {
            for (kind, state) in &mut self.states {
                *state = advance(world, self.holder, *kind, *state)?;
            }
        }
        Ok(self.states.iter().all(|(_, state)| matches!(state, State::Expired)))
    }
}

fn leader_ballot(world: &World) -> Option<Ballot> {
    world.leader().and_then(|leader| world.status(leader)).map(|status| status.ballot)
}

fn advance(world: &mut World, holder: NodeId, kind: Kind, state: State) -> Result<State, ClientError> {
    let now = world.now();
    // A linearizable read at any node sees at least what this node has applied.
    let latest = world.intact_members().into_iter().max_by_key(|node| world.applied(*node));
    let exists = latest.and_then(|node| world.reader(node)).is_some_and(|reader| kind.exists(&reader));
    // The nodes measure every duration with their own clocks.
    let drift = world.config.drift_ppm_max as f64 / 1e6;
    let (on_fastest_clock, on_slowest_clock) =
        (|since| now.since(since).mul_f64(1.0 + drift), |since| now.since(since).mul_f64(1.0 - drift));
    let violated = |details| Err(Violation::Property { property: "expiry", details }.into());
    Ok(match state {
        State::Unrequested => {
            let ballot = leader_ballot(world);
            propose(world, holder, kind.grant())?.map_or(state, |id| State::Requested { id, at: now, ballot })
        }
        State::Requested { at, ballot, .. } if exists => State::Granted { requested_at: at, at: now, ballot },
        State::Requested { id, .. } if world.is_rejected(id) => State::Unrequested,
        State::Requested { at, .. } if now.since(at) > 10 * TTL => {
            return violated(format!("node {holder} grants no {kind:?} within {:?}", now.since(at)));
        }
        State::Granted { requested_at, .. } if !exists && on_fastest_clock(requested_at) < TTL => {
            return violated(format!("a {kind:?} of {TTL:?} expires {:?} after its request", now.since(requested_at)));
        }
        State::Granted { at, ballot, .. } => {
            let has_new_leader = leader_ballot(world) != ballot;
            let extension = if has_new_leader { 2 * TTL } else { Duration::ZERO };
            let late = on_slowest_clock(at).saturating_sub(TTL + world.commit_time() * 2);
            if exists && late > LATE_MAX + extension {
                return violated(format!("a {kind:?} of {TTL:?} still exists {:?} after its grant", now.since(at)));
            }
            if !exists && has_new_leader && late > LATE_MAX + STEP {
                world.checks.exemptions.count(Exemption::ExpiryAfterElection);
            }
            if exists { state } else { State::Expired }
        }
        State::Requested { .. } | State::Expired => state,
    })
}
