//! The list of everything that the benches compare. To add an engine to all benches, add a line here.

use crate::libraries;
use crate::subject::Subject;

/// Returns the subjects in the order of the table's columns. The first subject is the default baseline.
pub(crate) fn all() -> Vec<Subject> {
    vec![
        Subject::built_in::<engine_raft::Raft>(),
        Subject::built_in::<engine_multipaxos::MultiPaxos>(),
        Subject::built_in::<engine_quepaxa::QuePaxa>(),
        Subject::engine::<engine_raft_rs::RaftRs>(),
        // It rejects commands while 2 MiB are undecided.
        Subject::engine::<engine_omnipaxos::OmniPaxos>().with_open_entries_max(1_000),
        Subject::library::<libraries::RaftRs>("raft-rs-lib").with_elections::<libraries::RaftRs>(),
        Subject::library::<libraries::OmniPaxos>("omnipaxos-lib").with_elections::<libraries::OmniPaxos>(),
    ]
}
