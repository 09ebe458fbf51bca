//! Linearizable reads without a leader (Charapko, Ailijiang & Demirbas, "Linearizable Quorum Reads in Paxos", HotStorage
//! 2019): any node asks the acceptors which slots they have accepted, waits until these are chosen, and reads.
//!
//! ```text
//!   reads ──▶ queued ──▶ querying: one round for all ──ReadQuery──▶ acceptors: what is your last accepted slot?
//!                           │◀───────────────────ReadReport──── 12 · 9 · 10
//!                           ▼
//!                        indexed: the least v such that a quorum of the configuration that decides v+1
//!                           │     reports "v or less"
//!                           │
//!                           └──chosen through v──▶ ReadState
//! ```
//!
//! **Why it is linearizable.** Say a write was acknowledged before the read arrived, or another read has seen it: it
//! was chosen in some slot s, and so was everything below. Suppose that s > v. Then v+1 was chosen, so a quorum of its
//! configuration had accepted something there, durably, before this round began. The acceptors that report v or less
//! are an election quorum; the two share an acceptor, and that acceptor has reported v+1 or more. So s ≤ v, and a node
//! that has applied v has applied the write. An acceptor reports at least the slots that it knows to be chosen, because
//! it may have learnt s, or received it in a snapshot, instead of accepting it. A report waits for no disk: it promises
//! nothing, and reporting more than is durable only makes the read wait.
//!
//! **Which nodes are asked.** Every voter of the configurations that this node knows, and more when it learns of more.
//! It knows which one decides v+1 once it knows everything up to α below to be chosen. Until then the round stays open,
//! and this node learns from the nodes that have replied. This example shows why the configuration in force at this
//! node is not enough:
//!
//! ```text
//!   {4, 5, 6} is chosen at t, and in force from t+α on; 3 of {1, 2, 3} was partitioned before t
//!   a read at 3: 1, 2 and 3 reply, and neither 1 nor 2 has accepted anything above t+α−1, their last slot
//!   3 learns up to there and serves the read: it misses the values that 4, 5 and 6 have chosen since
//! ```
//!
//! By the rule the read waits: t+α is decided by 4, 5 and 6, as 3 finds when it has learnt t, and then it asks them.
//!
//! **A new configuration restarts the round.** A node accepts a peer with an unknown disk if the peer knows a later
//! configuration. Suppose that 4 was the only voter, was removed, and returns with a blank disk. While it learns the log
//! again, it reports less than its old disk had accepted, and a lagging reader would count that report for the old disk.
//! Such a report covers the later configuration, so the reader learns that configuration before it can serve the read,
//! and then discards the report.
//!
//! **Why accepted and not chosen slots are reported.** A leader of three nodes gets slot 7 accepted by one other node,
//! counts two acceptances, acknowledges the write, and stops before it has sent the new commit index. The two others
//! know nothing above 6 to be chosen, and a read at 6 misses the write. But one of them has accepted 7.
//!
//! **The wait** (the paper's rinse phase). A slot that is accepted and not chosen, perhaps by a single acceptor, delays
//! the read until something is chosen there. An acceptor outside the first quorum may report less, and so may a later
//! round; the least report counts, because each was given after the read had arrived. So while reads wait the query is
//! repeated every heartbeat interval.
//!
//! It may be that no leader proposes for that slot. C leads, is the only one to accept 8, and is partitioned; A is
//! elected by A and B, which have nothing at 8; C returns and follows A, and B dies. A and C are a quorum that has
//! accepted 8, A has nothing to propose, and the read would wait for the next write. So the query contains the slot for
//! which reads wait, and a leader that receives it proposes no-ops up to there, within its limits.
//!
//! [`engine_core::quorum_reads`] runs the rounds. If others know more to be chosen than this node, it learns that from
//! them, page after page, and from another node if the first does not reply. So if no slot is open, reads are served
//! without a leader, however far this node lags.

use consensus_api::{LogIndex, Membership, NodeId, WriteQuorum};
use engine_core::quorum_reads::LogView;

use crate::MultiPaxosProtocol;
use crate::log::Log;
use crate::message::{Message, ReadQuery, ReadReport};
use crate::role::RoleState;

/// The configurations that a node knows, and how far it knows the log to be chosen.
#[derive(Clone, Copy, Debug)]
struct View<'a> {
    chosen_through: LogIndex,
    config_known_through: LogIndex,
    current: &'a Membership,
    // The latest configuration, with the first slot that it decides.
    latest: (LogIndex, &'a Membership),
    write_quorum: WriteQuorum,
}

impl<'a> View<'a> {
    fn of(log: &'a Log) -> View<'a> {
        View {
            chosen_through: log.chosen_through(),
            config_known_through: log.config_known_through(),
            current: log.config_at(log.chosen_through().next()),
            latest: (log.effective_from(), &log.configs().committed().latest),
            write_quorum: log.write_quorum,
        }
    }
}

impl LogView for View<'_> {
    fn commit(&self) -> LogIndex {
        self.chosen_through
    }

    fn write_quorum(&self) -> WriteQuorum {
        self.write_quorum
    }

    fn config_at(&self, slot: LogIndex) -> Option<&Membership> {
        match self.latest {
            _ if slot > self.config_known_through => None,
            (from, latest) if slot >= from => Some(latest),
            _ => Some(self.current),
        }
    }
}

impl MultiPaxosProtocol {
    /// Serves reads that are ready, and sends queries for the others.
    pub(crate) fn run_quorum_reads(&mut self) {
        self.quorum_reads.observe_config(&self.log.configs().committed().latest);
        if self.quorum_reads.is_idle() {
            return;
        }
        // A node that is not a voter because it has a different disk reports nothing: it has lost the slots that it
        // accepted.
        let own = self.is_voter().then_some((self.config.node, self.accepted_through()));
        let (repeat_after, chosen_through) = (self.config.timing.heartbeat_interval, self.log.chosen_through());
        if !self.is_catching_up()
            && let Some((source, through)) = self.quorum_reads.catch_up_source(chosen_through, None)
        {
            self.request_chosen(source, through);
        }
        let round = self.quorum_reads.next_query(&View::of(&self.log), (self.now, repeat_after), own);
        let awaited = self.quorum_reads.awaited(chosen_through).max(self.awaited_by_open_round());
        self.propose_through(awaited);
        if let Some(round) = round {
            let query = ReadQuery { boot: self.config.boot, round, awaited };
            for voter in self.other_voters() {
                self.send(voter, Message::ReadQuery(query));
                if let Some(catch_up) = &mut self.catch_up {
                    catch_up.record_read_query(voter, self.now);
                }
            }
        }
        self.output.read_states.extend(self.quorum_reads.take_ready(&View::of(&self.log)));
    }

    /// Returns the slot that must be chosen before this node knows the configuration by which the highest report
    /// counts. Returns zero if the round does not wait for a configuration.
    fn awaited_by_open_round(&self) -> LogIndex {
        let report = self.quorum_reads.highest_open_report(&View::of(&self.log));
        let unknown = report.map(LogIndex::next).filter(|slot| *slot > self.log.config_known_through());
        unknown.map_or(LogIndex::ZERO, |slot| LogIndex(slot.0.saturating_sub(self.options.reconfiguration_window)))
    }

    /// Reports the accepted slots. A leader also ensures that the slot for which reads wait gets chosen.
    pub(crate) fn on_read_query(&mut self, from: NodeId, query: ReadQuery) {
        let (accepted_through, chosen_through) = (self.accepted_through(), self.log.chosen_through());
        let ReadQuery { boot, round, awaited } = query;
        self.send(from, Message::ReadReport(ReadReport { boot, round, accepted_through, chosen_through }));
        if let RoleState::Leader(leader) = &mut self.role {
            leader.commit_notice.await_index(accepted_through);
        }
        self.propose_through(awaited);
    }

    pub(crate) fn on_read_report(&mut self, from: NodeId, report: ReadReport) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.record_read_report(from);
        }
        if report.boot != self.config.boot || !self.quorum_reads.awaits(report.round) {
            return;
        }
        let configs = [self.log.current_config(), &self.log.configs().committed().latest].map(AsRef::as_ref);
        self.quorum_reads.record_report((from, report.round), report.accepted_through, configs);
        self.quorum_reads.record_commit(from, report.chosen_through);
    }

    /// Returns the last slot that this node has accepted, or knows to be chosen without having accepted it.
    pub(crate) fn accepted_through(&self) -> LogIndex {
        self.log.last_index().max(self.log.chosen_through())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use consensus_api::{Member, StoreId};
    use engine_core::quorum_reads::QuorumReads;

    use super::*;

    fn voters(ids: &[u64]) -> Membership {
        let member = Member { address: "127.0.0.1:1".to_owned(), store: StoreId(1), priority: 0 };
        Membership::of_voters(ids.iter().map(|id| (NodeId(*id), member.clone())))
    }

    /// Returns the view of a node that knows of no change, and of no chosen slot.
    fn view_of(members: &Membership) -> View<'_> {
        let config_known_through = LogIndex(100);
        View {
            chosen_through: LogIndex::ZERO,
            config_known_through,
            current: members,
            latest: (LogIndex::ZERO, members),
            write_quorum: WriteQuorum::Majority,
        }
    }

    #[test]
    fn a_report_counts_by_the_configuration_of_the_next_slot_once_that_is_known() {
        let (old, new) = (voters(&[1, 2, 3]), voters(&[4, 5, 6]));
        let responses = |given: &[(u64, u64)]| {
            let mut reads = QuorumReads::default();
            for (node, slot) in given {
                reads.record_report((NodeId(*node), 0), LogIndex(*slot), [&old, &new]);
            }
            reads
        };
        let unaware = View { config_known_through: LogIndex(11), ..view_of(&old) };
        let reads = responses(&[(1, 11), (2, 11), (3, 4)]);
        assert_eq!(reads.read_index(&unaware), None, "the configuration of 12 is not known");
        let aware = View {
            chosen_through: LogIndex(9),
            config_known_through: LogIndex(17),
            current: &old,
            latest: (LogIndex(12), &new),
            write_quorum: WriteQuorum::Majority,
        };
        assert_eq!(reads.read_index(&aware), None, "4, 5 and 6 decide 12, and have not answered");
        assert_eq!(responses(&[(1, 11), (3, 4), (4, 14), (5, 13)]).read_index(&aware), Some(LogIndex(14)));
        assert_eq!(responses(&[(1, 10), (3, 4)]).read_index(&aware), Some(LogIndex(10)), "1, 2 and 3 decide 11");
    }
}
