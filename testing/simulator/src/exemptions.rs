//! The table of exemptions: every situation in which a check does not apply, with the assumption that justifies it.
//!
//! An exemption needs a reason in the assumptions of a protocol. A weakness of this implementation is no such reason.
//! Each use is counted, and the summary of a run prints the counts, so an exemption that covers too much is visible.

use std::collections::BTreeMap;

/// Defines [`Exemption`] from rows of the form `Name: "what is exempt", "the assumption";`.
macro_rules! exemptions {
    ($($name:ident: $what:literal, $assumption:literal;)+) => {
        /// A situation in which a check does not apply.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        pub enum Exemption {
            $(#[doc = $what] #[doc = ""] #[doc = $assumption] $name,)+
        }

        impl Exemption {
            pub const ALL: &[Exemption] = &[$(Exemption::$name,)+];

            /// Returns a sentence that says what is exempt.
            pub fn what(self) -> &'static str {
                match self {
                    $(Exemption::$name => $what,)+
                }
            }

            /// Returns the assumption of the protocol that justifies the exemption.
            pub fn assumption(self) -> &'static str {
                match self {
                    $(Exemption::$name => $assumption,)+
                }
            }
        }
    };
}

exemptions! {
    FaultyNode:
        "A node that is down, paused or slowed, or whose disk fails, need not serve.",
        "Consensus guarantees progress only to correct nodes.";
    NoQuorum:
        "A node that reaches no working quorum, directly or through the leader, need not serve.",
        "Every decision and every linearizable read needs a quorum.";
    UntimelyLinks:
        "Raft and Multi-Paxos need not serve while a round trip and a sync can exceed the election timeout on all links.",
        "Their elections assume that a broadcast takes much less than the election timeout (Raft thesis §3.9).";
    MissedHeartbeats:
        "The leader may keep changing while all links lose over 5 % of the packets, or delay them beyond an election timeout.",
        "A timeout cannot tell a crashed leader from lost or late heartbeats (Chandra and Toueg 1996).";
    UnreachableLeader:
        "With Raft and Multi-Paxos, a node that is partitioned from a working leader serves only quorum reads.",
        "Only the leader proposes, and the voters keep a leader that they hear (Raft thesis §4.2.3).";
    UnknownVoters:
        "A node that is partitioned from the leader need not serve quorum reads with voters that it has not learned of.",
        "A node asks the voters of its own configuration, and learns a newer one from them or from the leader.";
    SlowLeader:
        "With Raft and Multi-Paxos, requests have no time limit under a slow leader. Another check limits how long it leads.",
        "Only the leader proposes, so each request waits for it, and so does a transfer of its leadership.";
    NoConnectedQuorum:
        "Raft and Multi-Paxos need not elect a leader unless the nodes of some quorum all reach each other.",
        "Elections assume such a quorum: the only node that reaches a quorum may have an outdated log.";
    DisruptiveNode:
        "Without pre-vote or check-quorum, Raft and Multi-Paxos need not keep a leader while a faulty node runs.",
        "In the basic protocols, any node that hears no leader deposes it (Raft thesis §9.6).";
    ReorderedAppends:
        "Without early appends, a Raft follower must gain on the load only over links that keep the order of messages.",
        "A follower rejects an append after a gap, so pipelining assumes such links (Raft thesis §10.2.2).";
    RemovedNode:
        "A request gets no response if its node is removed from the cluster meanwhile.",
        "Only members learn what is decided.";
    ReplyInSnapshot:
        "A write gets no response if its node receives the entry only as part of a snapshot.",
        "A snapshot holds the state, not the replies. A client learns the reply by a retry in its session.";
    SnapshotOfLaterEra:
        "A request gets no response if its node installs a snapshot after the era of the request has ended.",
        "Each era is a consensus instance of its own, and its snapshots do not tell what an earlier era has decided.";
    ExpiryAfterElection:
        "A lease or a session may last three times its time to live if the leader changes meanwhile.",
        "No client can renew without a leader, so an outage does not count against a time to live.";
}

/// How often each exemption was used.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ExemptionCounts(BTreeMap<Exemption, u64>);

impl ExemptionCounts {
    /// Counts one use of an exemption.
    pub fn count(&mut self, exemption: Exemption) {
        *self.0.entry(exemption).or_default() += 1;
    }

    pub fn of(&self, exemption: Exemption) -> u64 {
        self.0.get(&exemption).copied().unwrap_or_default()
    }

    pub fn add(&mut self, other: &ExemptionCounts) {
        for (exemption, count) in &other.0 {
            *self.0.entry(*exemption).or_default() += count;
        }
    }
}
