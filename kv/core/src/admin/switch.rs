//! Switches the consensus engine of a running cluster.
//!
//! ```text
//!   append an empty entry ─▶ wait until every member has it ─▶ switch
//!                             └ not with force                  └ not in a dry run
//! ```
//!
//! The wait for all members protects availability, not safety: the new engine starts with an election, during which a
//! cluster with a missing member tolerates fewer failures.

use std::time::Duration;

use consensus_api::{EngineName, LogIndex, ReadMode, Rejection};
use kv_api::protocol::{ErrorCode, MemberReadiness, MemberReply, SwitchReply, SwitchRequest, not_ready};
use runtime::time::Instant;

use super::Admin;
use super::members::time_until;
use crate::auth::{AdminPermit, Need, Principal};
use crate::error::Error;

/// The interval at which the members' progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time limit for the leader to report the members' progress.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

impl Admin {
    /// Switches the cluster to the requested engine, unless that engine is already running.
    ///
    /// # Errors
    /// The code is [`ErrorCode::BadInput`] for an unknown engine, [`ErrorCode::Unsupported`] if either engine does not
    /// support a switch or the target does not support the cluster's write quorum, and [`ErrorCode::MemberNotReady`] if
    /// a member is unreachable or lags.
    pub async fn switch_engine(
        &self,
        principal: &Principal,
        request: SwitchRequest,
        timeout: Duration,
    ) -> Result<SwitchReply, Error> {
        let (SwitchRequest { engine, dry_run, force }, backend) = (request, &self.backend);
        let in_era = |era| backend.settings.engines.in_era(backend.settings.identity.first_engine, era);
        let (to, deadline) = (self.switch_target(&engine)?, Instant::now() + timeout);

        // This barrier appends an empty entry. Once that entry is applied, this node also knows the current era.
        let index =
            backend.log.read_barrier(ReadMode::Log, timeout).await.map_err(|error| backend.read_error(error))?;
        self.auth.authorize(principal, Need::CLUSTER_ADMIN).await?;
        let mut era = backend.applied_members().era;
        let switched = !dry_run && in_era(era) != to;
        let is_checked = dry_run || switched && !force;
        let members = if is_checked {
            self.readiness(index, Instant::now() + time_until(deadline) / 2).await
        } else {
            Vec::new()
        };
        if switched {
            if let Some(message) = not_ready(&members) {
                return Err(Error::refused(ErrorCode::MemberNotReady, message));
            }
            era = backend
                .log
                .switch_engine_while(
                    &AdminPermit { auth: &self.auth, principal, is_forced: false },
                    to,
                    time_until(deadline),
                )
                .await
                .map_err(|error| backend.write_error(error))?;
        }
        Ok(SwitchReply { engine: in_era(era).to_string(), era: era.number, switched, members })
    }

    /// Returns the engine of this name, if the cluster can switch to it.
    fn switch_target(&self, name: &str) -> Result<EngineName, Error> {
        let (engines, first) = (&self.backend.settings.engines, self.backend.settings.identity.first_engine);
        let to = engines.parse(name).map_err(Error::bad_input)?;
        let others = engines.switches_to(first);
        if others.is_empty() || (to != first && !others.contains(&to)) {
            let engine = if others.is_empty() { first } else { to };
            let message =
                format!("engine {engine} does not support a switch; save a backup, and restore it with engine {to}");
            return Err(Error::refused(ErrorCode::Unsupported, message));
        }
        let write_quorum = self.backend.settings.initial.write_quorum;
        if !engines.supports_quorum(to, write_quorum) {
            let message = Rejection::NeedsMajorities { engine: to, write_quorum }.to_string();
            return Err(Error::refused(ErrorCode::Unsupported, message));
        }
        Ok(to)
    }

    /// Waits until every member has the log up to `index`, or until the deadline. Returns each member's readiness.
    async fn readiness(&self, index: LogIndex, deadline: Instant) -> Vec<MemberReadiness> {
        let backend = &self.backend;
        let of_member = |member: &MemberReply| MemberReadiness {
            id: member.id,
            // A node knows the HTTP address of each peer that it is connected to.
            reachable: member.http.is_some() || member.id == backend.node().0,
            caught_up: member.matched_index.map(|matched| matched >= index.0),
        };
        loop {
            let members = self.ask_leader().await.unwrap_or_else(|| backend.members(&backend.log.status().engine));
            let found: Vec<MemberReadiness> = members.iter().map(of_member).collect();
            if not_ready(&found).is_none() || Instant::now() >= deadline {
                return found;
            }
            runtime::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the leader for the members and their progress, which only the leader knows. Returns `None` if this node
    /// leads, or if the leader does not respond.
    async fn ask_leader(&self) -> Option<Vec<MemberReply>> {
        let leader = self.backend.leader().filter(|leader| *leader != self.backend.node())?;
        let reply = self.backend.peers.members_at(leader, LEADER_TIMEOUT).await?;
        // If the leader advertises a loopback address, the request may have reached another cluster on this machine.
        (reply.cluster_id == self.backend.settings.identity.cluster_id.to_string()).then_some(reply.members)
    }
}
