//! The list of everything that the benches compare. To add an engine to all benches, add a line here.

use consensus_api::Engine;
use engine_benches::{Subject, Subjects};

use crate::libraries;

/// Returns the subjects in the order of the table's columns. The first subject is the default baseline.
pub(crate) fn all() -> Vec<Subject> {
    kit_engines::register(kv_simulation::ServiceEngines);
    let engines = vec![
        Subject::engine::<engine_raft::Raft>(),
        Subject::engine::<engine_multipaxos::MultiPaxos>(),
        Subject::engine::<engine_quepaxa::QuePaxa>(),
        added::<engine_raft_rs::RaftRs>(),
        // It rejects commands while 2 MiB are undecided.
        added::<engine_omnipaxos::OmniPaxos>().with_open_entries_max(1_000),
    ];
    let Subjects(mut subjects) = kit_engines::register(Subjects(engines));
    subjects.extend([
        Subject::library::<libraries::RaftRs>("raft-rs-lib").with_elections::<libraries::RaftRs>(),
        Subject::library::<libraries::OmniPaxos>("omnipaxos-lib").with_elections::<libraries::OmniPaxos>(),
    ]);
    subjects
}

/// Returns the subject of an engine that `kv-service` lacks, and adds the engine there for the bench `replica`.
fn added<E: Engine>() -> Subject {
    kv_service::engines::add::<E>();
    Subject::engine::<E>()
}
