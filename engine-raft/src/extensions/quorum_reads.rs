//! Linearizable reads without the leader: any node asks the voters where their logs end, waits until that much is
//! committed, and reads. [`engine_core::quorum_reads`] runs the rounds, and finds the least index v such that an
//! election quorum reports "v or less". This file shows that v+1 was not committed when the round began.
//!
//! **Logs are truncated, but not below a committed entry.** The leader that first committed v+1 has counted a write
//! quorum in its own term. Those voters reject earlier leaders, and later leaders have the entry, so they hold it
//! forever, in the log or in a snapshot. One of them is in the election quorum, for every size of the write quorum, and
//! reports v+1 or more. A report waits for no disk: reporting more than is durable only makes the read wait.
//!
//! **Which configuration counts.** The reader counts by its last *committed* configuration K. It serves the read once v
//! is committed, and starts again if another configuration is committed by then. So K is the last configuration up to
//! v. The leader that first committed v+1 counted by the last configuration in its log. That is K or its successor,
//! because a second change begins only when the first change is committed, which commits v+1. An election quorum of K
//! intersects the write quorums of both ([`membership`](crate::membership)); if K is joint, it needs both halves. This
//! example shows why the read must start again:
//!
//! ```text
//!   {1, 2, 3} is replaced by {4, 5} in two entries, 8 and 9; 3 was partitioned before 8
//!   a read at 3: 1 and 2 report 9, where their logs have ended since their removal
//!   3 fetches up to 9 and serves the read: it misses the entries that 4 and 5 have committed since
//! ```
//!
//! An uncommitted configuration does not count, although it is in force: it may be overwritten, and its quorums need
//! not intersect the quorums of another successor of K.
//!
//! **A reported index may never be committed.** A deposed leader has entries up to 100, and its successor stops at 10.
//! Multi-Paxos must fill such slots with no-ops. Raft needs no further entry: terms never decrease along the log, so a
//! voter whose last entry has an earlier term than the reader's last committed entry holds nothing above that entry
//! which is committed. Its report counts as the reader's commit index. Every leader commits a no-op, so this applies to
//! the logs of all earlier terms, and every other log is a prefix of the leader's.
//!
//! **What needs a leader.** A reader fetches committed entries from any peer
//! ([`catch_up`](crate::extensions::catch_up)). But only a leader can commit an entry, and no node can tell whether an
//! entry in a quorum's logs was acknowledged to a client. So if every election quorum holds an entry that no reachable
//! node knows to be committed, the read waits for a leader.

use consensus_api::{LogId, LogIndex, Membership, NodeId, WriteQuorum};
use engine_core::quorum_reads::LogView;

use crate::RaftProtocol;
use crate::log::Log;
use crate::message::{Message, ReadQuery, ReadReport};
use crate::role::RoleState;

struct View<'a> {
    log: &'a Log,
    write_quorum: WriteQuorum,
}

impl LogView for View<'_> {
    fn commit(&self) -> LogIndex {
        self.log.commit()
    }

    fn write_quorum(&self) -> WriteQuorum {
        self.write_quorum
    }

    fn config_at(&self, _: LogIndex) -> Option<&Membership> {
        Some(&self.log.configs().committed().latest)
    }
}

impl RaftProtocol {
    /// Serves reads that are ready, and sends queries for the others.
    pub(crate) fn run_quorum_reads(&mut self) {
        let committed = &self.log.configs().committed().latest;
        self.quorum_reads.observe_config(committed);
        if self.quorum_reads.is_idle() {
            return;
        }
        // A node whose disk differs from the disk in the configuration has lost its entries, and reports nothing.
        let own = self.config.is_voter_in(committed).then_some((self.config.node, self.log.last_index()));
        let view = View { log: &self.log, write_quorum: self.config.write_quorum };
        let round = self.quorum_reads.next_query(&view, (self.now, self.config.timing.heartbeat_interval), own);
        self.output.read_states.extend(self.quorum_reads.take_ready(&view));
        if let Some(round) = round {
            self.send_read_queries(round);
        }
        if !self.quorum_reads.is_idle() {
            self.fetch_committed();
        }
    }

    /// Asks the voters of every configuration in the log. The voters of an uncommitted configuration may know that it
    /// is committed.
    fn send_read_queries(&mut self, round: u64) {
        let mut voters: Vec<NodeId> = self.log.configs().iter().flat_map(|members| members.all_voters()).collect();
        voters.sort_unstable();
        voters.dedup();
        voters.retain(|voter| *voter != self.config.node);
        for voter in voters {
            self.send(voter, Message::ReadQuery(ReadQuery { boot: self.config.boot, round }));
        }
    }

    /// Reports where the log ends. A leader also announces its commit index without delay until it reaches that index.
    pub(crate) fn on_read_query(&mut self, from: NodeId, ReadQuery { boot, round }: ReadQuery) {
        let (last, commit) = (self.log.last(), self.log.commit());
        self.send(from, Message::ReadReport(ReadReport { boot, round, last, commit }));
        if let RoleState::Leader(leader) = &mut self.role {
            leader.commit_notice.await_index(last.index);
        }
    }

    pub(crate) fn on_read_report(&mut self, from: NodeId, report: ReadReport) {
        self.catch_up.record_contact(from, self.now);
        if report.boot == self.config.boot && self.quorum_reads.awaits(report.round) {
            let configs = self.log.configs().iter().map(AsRef::as_ref);
            if self.quorum_reads.record_report((from, report.round), self.report_of(report.last), configs) {
                self.quorum_reads.record_commit(from, report.commit);
            }
        }
    }

    /// Returns an upper bound on the committed entries of a log that ends in `last`.
    pub(crate) fn report_of(&self, last: LogId) -> LogIndex {
        let commit = self.log.commit();
        let is_outdated = self.log.ballot_at(commit).is_some_and(|ballot| last.ballot.round < ballot.round);
        if is_outdated { commit } else { last.index }
    }
}
