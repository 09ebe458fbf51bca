//! Measures starting an engine from its log, which checks the state and caches recent entries. The `storage` bench
//! measures reading the log.

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    Ballot, BallotIndex, Epoch, HardState, LogId, LogIndex, NodeId, Payload, Recovered, RecoveredLog, Serial,
};
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};

use crate::cluster::{config, initial_members};
use crate::entries::commands;
use crate::subject::Subject;

/// The number of entries at the end of the log that are not applied.
const UNAPPLIED: u64 = 64;

/// Returns a log with this many entries of 256 B, written by one leader. An engine without elections has no ballot to
/// store, and may reject a hard state.
fn recovered(entries: u64, has_elections: bool) -> Recovered {
    let ballot = Ballot::new(3, NodeId(1));
    let (tail, applied) = (commands(1, entries, 256), LogIndex(entries - UNAPPLIED));
    let mut ballots = BallotIndex::default();
    tail.iter().for_each(|entry| ballots.set(entry.index, entry.ballot));
    let hard_state = has_elections.then(|| HardState { ballot, lease_grant: Duration::ZERO }.encode());
    let log = RecoveredLog { hard_state, commit: applied, ballots, tail, ..RecoveredLog::default() };
    Recovered { applied: LogId { index: applied, ballot }, log, ..Recovered::blank(initial_members(3)) }
}

/// Returns the same log for an engine that hedges: its commands are numbered, and its leader is recorded.
fn recovered_hedged(entries: u64) -> Recovered {
    let mut recovered = recovered(entries, false);
    recovered.membership.epoch = Some(Epoch { ballot: recovered.applied.ballot, boot: 2 });
    for entry in recovered.log.tail.iter_mut().map(Arc::make_mut) {
        if let Payload::Command { id, data } = entry.payload.clone() {
            let serial = Serial { number: id.sequence, pending_from: id.sequence, ..Serial::default() };
            entry.payload = Payload::Hedged { id, data, serial };
        }
    }
    recovered
}

pub(crate) fn run(criterion: &mut Criterion, subjects: &[Subject]) {
    let mut group = criterion.benchmark_group("recovery");
    for entries in [1_000, 100_000] {
        group.throughput(Throughput::Elements(entries));
        for subject in subjects {
            let Some(engine) = subject.engine else { continue };
            let log = LazyCell::new(|| match engine.hedges {
                true => recovered_hedged(entries),
                false => recovered(entries, subject.elections.is_some()),
            });
            group.bench_function(BenchmarkId::new(&subject.name, entries), |bencher| {
                let (log, start) = (&*log, |log| (engine.recover)(config(NodeId(2)), log));
                bencher.iter_batched(|| log.clone(), start, BatchSize::LargeInput);
            });
        }
    }
    group.finish();
}
