//! Sends and receives [probes](crate::probe), and uses them to keep a leader that could not be replaced.
//!
//! If a write quorum is smaller than an election quorum, a leader may work while too few voters run to elect another
//! leader. Two rules keep the cluster from losing such a leader needlessly:
//!
//! ```text
//!   leader ──no write quorum for an election timeout──▶ suspended ──a write quorum reports no later round──▶ leader
//!                                                           └──a voter reports a later round──▶ follower
//!
//!   forced campaign ──▶ pre-vote ──an election quorum reports──▶ campaign
//!                          └──not within an election timeout──▶ nothing has changed
//! ```
//!
//! **A suspended leader** rejects requests and votes like a follower without a leader. It sends probes instead of
//! heartbeats: if it can send but not receive, heartbeats would keep the others from electing a successor. It never has
//! to campaign, because any voters that could elect it include a write quorum.
//!
//! Resuming is safe even if the reports are outdated. The node has kept its ballot and all its state as a leader, so to
//! the protocol it is a leader whose messages were lost for some time. Its lease has expired by the clock, each read
//! needs a new round, and voters in a later ballot reject its messages.
//!
//! **The pre-vote of a forced campaign** only asks whether an election quorum runs. It ignores a working leader and the
//! candidate's log: if the candidate loses, that quorum can elect another node. The candidate follows its leader
//! meanwhile.
//!
//! Neither rule applies if every write quorum is also an election quorum, as with majorities. A deposed leader can then
//! be replaced whenever it could have continued.

use consensus_api::{Lane, MonoTime, NodeId, Outgoing, Protocol, ProtocolInput, WriteId};

use crate::probe::Probe;
use crate::{EngineMessage, ProtocolEngine};

/// Probes that are repeated every heartbeat interval until a quorum has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QuorumProbe {
    purpose: Purpose,
    started_at: MonoTime,
    send_at: MonoTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Resume,
    Campaign,
}

impl<P: Protocol> ProtocolEngine<P> {
    pub(crate) fn on_probe(&mut self, from: NodeId, probe: Probe) {
        match probe {
            Probe::Request(_) if self.is_disk_stalled() => {}
            Probe::Clock(log_time) => self.on_clock_reading(from, log_time),
            Probe::Confirm(index) => self.on_confirm(from, index),
            Probe::Confirmed(index) => self.on_confirmed(from, index),
            Probe::Trial { successor, baseline } => self.on_trial(from, successor, baseline),
            Probe::TakeOver if self.leadership.leader == Some(from) => self.on_campaign(),
            Probe::TakeOver => {}
            Probe::PaddingRequest { bytes } => self.on_padding_request(from, bytes),
            Probe::Padding { leader, data } => self.on_padding(from, leader, data.len()),
            Probe::PaddingArrived { voter, bytes } => self.on_padding_arrived(from, voter, bytes),
            Probe::Request(request) => self.on_report_request(from, request),
            Probe::Report(report) => {
                let is_deposed = self.leadership.is_suspended && report.ballot.round > self.leadership.ballot.round;
                self.record_report(from, *report);
                self.step_protocol(if is_deposed { ProtocolInput::StepDown } else { ProtocolInput::Tick });
            }
        }
    }

    /// Starts a forced campaign, with a pre-vote if the current leader might be impossible to replace.
    pub(crate) fn on_campaign(&mut self) {
        let has_small_write_quorum = self.protocol.status().membership.has_small_write_quorum(self.config.write_quorum);
        if !self.config.timing.pre_vote || !has_small_write_quorum {
            return self.step_protocol(ProtocolInput::Campaign);
        }
        if !self.is_leader() && !self.leadership.is_suspended {
            self.start_quorum_probe(Purpose::Campaign);
        }
        self.step_protocol(ProtocolInput::Tick);
    }

    fn start_quorum_probe(&mut self, purpose: Purpose) {
        self.quorum_probe = Some(QuorumProbe { purpose, started_at: self.now, send_at: self.now });
    }

    /// Starts, repeats or finishes the probes of a suspended leader or of a forced campaign. Runs after each step.
    pub(crate) fn check_quorum_probe(&mut self) {
        let is_suspended = self.leadership.is_suspended;
        let (now, timeout) = (self.now, self.config.timing.election_timeout);
        self.quorum_probe.take_if(|probe| match probe.purpose {
            Purpose::Resume => !is_suspended,
            Purpose::Campaign => is_suspended || now.since(probe.started_at) >= timeout,
        });
        if is_suspended && self.quorum_probe.is_none() {
            self.start_quorum_probe(Purpose::Resume);
        }
        let Some(probe) = self.quorum_probe else { return };
        if self.has_quorum_reported(probe) {
            self.quorum_probe = None;
            match probe.purpose {
                Purpose::Resume => self.protocol.step(now, ProtocolInput::ResumeLeadership),
                Purpose::Campaign => self.protocol.step(now, ProtocolInput::Campaign),
            }
            self.follow_leadership();
        } else if now >= probe.send_at {
            self.quorum_probe = Some(QuorumProbe { send_at: now + self.config.timing.heartbeat_interval, ..probe });
            self.probe_voters(false, |_| false);
        }
    }

    fn has_quorum_reported(&self, probe: QuorumProbe) -> bool {
        let members = self.protocol.status().membership;
        let quorums = match probe.purpose {
            Purpose::Resume => members.quorums().for_writes(self.config.write_quorum),
            Purpose::Campaign => members.quorums().for_elections(self.config.write_quorum),
        };
        quorums.reached(|node| node == self.config.node || self.has_reported(node, probe.started_at))
    }

    pub(crate) fn quorum_probe_deadline(&self) -> MonoTime {
        self.quorum_probe.map_or(MonoTime::NEVER, |probe| probe.send_at)
    }

    pub(crate) fn send_probe(&mut self, to: NodeId, probe: Probe) {
        let message = EngineMessage::Probe(probe);
        self.effects.messages.push(Outgoing { to, lane: Lane::Control, after: WriteId(0), message });
    }
}
