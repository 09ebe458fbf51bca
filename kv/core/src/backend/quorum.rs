//! Lists the members as this node sees them, and explains a missing leader: either this node was removed, or too few
//! voters are running.

use consensus_api::{EngineStatus, Member, NodeId, ReplicaStatus, RequestError};
use kv_api::protocol::{ErrorCode, MemberReply, missing_quorum, quorums_of};

use super::Backend;
use crate::error::Error;
use crate::limit::Limit;

impl Backend {
    /// Converts the error of a request that changes nothing.
    pub(crate) fn read_error(&self, error: RequestError) -> Error {
        self.explain(Error::of_read(error))
    }

    /// Converts the error of a write.
    pub(crate) fn write_error(&self, error: RequestError) -> Error {
        self.explain(Error::of_write(error))
    }

    /// Replaces a generic "no leader" or "no quorum" error with its cause, if this node can tell the cause. Reports the
    /// limit if the log is busy.
    fn explain(&self, error: Error) -> Error {
        if error.code() == ErrorCode::TooBusy {
            Limit::Log.report();
        }
        if !matches!(error.code(), ErrorCode::NoLeader | ErrorCode::NoQuorum) {
            return error;
        }
        let engine = self.log.status().engine;
        if !self.members(&engine).iter().any(|member| member.id == self.node().0) {
            return Error::Removed { node: self.node() };
        }
        self.check_quorum(&engine).err().unwrap_or(error)
    }

    /// Returns whether a request may succeed now: the node knows a leader, or its engine needs none and the node is a
    /// member that is connected to a quorum.
    pub(crate) fn may_serve(&self, status: &ReplicaStatus) -> bool {
        let engine = &status.engine;
        engine.leader.is_some()
            || (self.settings.engines.info(status.engine_name).is_some_and(|info| info.appends_at_any_node)
                && self.settings.identity.is_in(&engine.membership)
                && self.check_quorum(engine).is_ok())
    }

    /// Checks that this node is connected to enough voters to elect a leader and to commit.
    pub(crate) fn check_quorum(&self, engine: &EngineStatus) -> Result<(), Error> {
        let quorums = quorums_of(self.settings.initial.write_quorum, engine.membership.voters.len());
        let cause = missing_quorum(&self.members(engine), quorums, |id| id == self.node().0);
        cause.map_or(Ok(()), |cause| Err(Error::NoQuorum(cause)))
    }

    /// Returns the members and their progress, as this node knows them. If a peer reports that this node was removed,
    /// the list omits this node, even before it has received that change.
    pub(crate) fn members(&self, status: &EngineStatus) -> Vec<MemberReply> {
        let EngineStatus { membership, progress, commit_index, last_index, leader, .. } = status;
        let member = |(node, member): (&NodeId, &Member)| {
            let matched = if *node == self.node() { Some(last_index) } else { progress.get(node) };
            MemberReply {
                id: node.0,
                address: member.address.clone(),
                http: self.peers.http_address_of(*node),
                store: member.store.to_string(),
                voter: membership.voters.contains(node),
                outgoing: membership.outgoing.contains(node) && !membership.voters.contains(node),
                priority: member.priority,
                matched_index: matched.map(|index| index.0),
                behind: matched.map(|index| commit_index.0.saturating_sub(index.0)),
            }
        };
        let is_removed = leader.is_none() && self.peers.is_removed();
        let members = membership.members.iter().filter(|(node, _)| !is_removed || **node != self.node());
        members.map(member).collect()
    }
}
