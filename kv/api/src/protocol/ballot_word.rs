//! Decides whether an engine's ballots are shown as terms or as ballots. The web page, its events and the command line
//! all use this rule.

use std::fmt;

use consensus_api::{Ballot, EngineInfo};
use serde::Serialize;

use super::status::BallotReply;

/// An engine's word for a ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum BallotWord {
    /// The word of Raft. A term is a round without a node.
    Term,
    /// The word of Paxos and of QuePaxa. A ballot is a round and a node.
    ///
    /// The `Engine` trait uses this word too.
    Ballot,
}

impl BallotWord {
    /// Returns the word of this engine.
    pub fn of(engine: &EngineInfo) -> BallotWord {
        if engine.has_terms { BallotWord::Term } else { BallotWord::Ballot }
    }

    /// Formats round 3 of node 1 as the term `3` or as the ballot `3.1`. After a switch of the engine, the label starts
    /// with the era, as in `e2:3.1`.
    pub fn label(self, ballot: Ballot) -> String {
        self.label_in(ballot.era().number, BallotReply { round: ballot.round_in_era(), node: ballot.node.0 })
    }

    /// Works like [`BallotWord::label`], for the era and the ballot of a status.
    pub fn label_in(self, era: u32, BallotReply { round, node }: BallotReply) -> String {
        let prefix = if era == 0 { String::new() } else { format!("e{era}:") };
        match self {
            BallotWord::Term => format!("{prefix}{round}"),
            BallotWord::Ballot => format!("{prefix}{round}.{node}"),
        }
    }
}

impl fmt::Display for BallotWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BallotWord::Term => "term",
            BallotWord::Ballot => "ballot",
        })
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Era, NodeId};

    use super::*;

    #[test]
    fn the_description_of_an_engine_decides_and_not_its_name() {
        let engines = [EngineInfo { has_terms: true, ..EngineInfo::new("linger") }, EngineInfo::new("craft")];
        assert_eq!(engines.map(|engine| BallotWord::of(&engine).to_string()), ["term", "ballot"]);
    }

    #[test]
    fn a_term_has_no_node_and_a_later_era_is_named() {
        let ballots =
            [Ballot::new(3, NodeId(1)), Ballot::new(Era::FIRST.next(1).next(2).first_ballot().round + 3, NodeId(1))];
        assert_eq!(ballots.map(|ballot| BallotWord::Term.label(ballot)), ["3", "e2:3"]);
        assert_eq!(ballots.map(|ballot| BallotWord::Ballot.label(ballot)), ["3.1", "e2:3.1"]);
    }
}
