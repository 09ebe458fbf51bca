//! The list of everything that the benches compare. To add an engine to all benches, add a line here.

use consensus_api::Engine;
use engine_benches::Subject;
use engine_kit::KitEngine;

use crate::libraries;

/// Returns the subjects in the order of the table's columns. The first subject is the default baseline.
pub(crate) fn all() -> Vec<Subject> {
    vec![
        Subject::engine::<engine_raft::Raft>(),
        Subject::engine::<engine_multipaxos::MultiPaxos>(),
        Subject::engine::<engine_quepaxa::QuePaxa>(),
        added::<engine_raft_rs::RaftRs>(),
        // It rejects commands while 2 MiB are undecided.
        added::<engine_omnipaxos::OmniPaxos>().with_open_entries_max(1_000),
        added::<KitEngine<kit_engines::MultiPaxos>>().with_open_entries_max(1_000),
        added::<KitEngine<kit_engines::PigPaxos>>().with_open_entries_max(1_000),
        // These two have no leader whose failure would leave an open tail for its successor.
        added::<KitEngine<kit_engines::Mencius>>().without_elections(),
        added::<KitEngine<kit_engines::FastPaxos>>().without_elections(),
        Subject::library::<libraries::RaftRs>("raft-rs-lib").with_elections::<libraries::RaftRs>(),
        Subject::library::<libraries::OmniPaxos>("omnipaxos-lib").with_elections::<libraries::OmniPaxos>(),
    ]
}

/// Returns the subject of an engine that `kv-service` lacks, and adds the engine there for the bench `replica`.
fn added<E: Engine>() -> Subject {
    kv_service::engines::add::<E>();
    Subject::engine::<E>()
}
