//! The metrics of a replica and of its store.

use std::fmt;

use consensus_api::{ClockState, Diagnostics, Pressure, Queue, ReplicaStatus, Role, StoreCounts};
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use replica::{ITERATIONS, ReplicaCounts};

use crate::encode::{counter, counters_by, gauge, gauges_by, histogram};

/// Encodes the role, the indexes, the queues and the durations of a replica.
///
/// # Errors
/// [`fmt::Error`] if the encoder fails.
pub fn encode_replica(
    encoder: &mut DescriptorEncoder<'_>,
    status: &ReplicaStatus,
    counts: &ReplicaCounts,
) -> fmt::Result {
    encode_state(encoder, status, counts)?;
    encode_diagnostics(encoder, &status.diagnostics)?;
    encode_queues(encoder, status, counts)?;
    encode_work(encoder, counts)
}

fn encode_state(encoder: &mut DescriptorEncoder<'_>, status: &ReplicaStatus, counts: &ReplicaCounts) -> fmt::Result {
    let engine = &status.engine;
    for (name, help, value) in [
        ("quorate_era", "How often the engine was switched", u64::from(engine.ballot.era().number)),
        ("quorate_is_leader", "1 if this node leads", u64::from(engine.role == Role::Leader)),
        ("quorate_has_leader", "1 if this node knows a leader", u64::from(engine.leader.is_some())),
        ("quorate_ballot_round", "The term, or the round of the ballot", engine.ballot.round_in_era()),
        ("quorate_voters", "Members that vote", engine.membership.voters.len() as u64),
        ("quorate_last_index", "The last index of the log", engine.last_index.0),
        ("quorate_commit_index", "The last index known to be committed", engine.commit_index.0),
        ("quorate_applied_index", "The last applied index", status.applied_index.0),
        ("quorate_snapshot_index", "The last index that a snapshot covers", status.snapshot_index.0),
        ("quorate_trimmed_index", "The last index removed from the log", engine.base_index.0),
        ("quorate_log_missing_entries", "Entries in the holes of the log", counts.holes.entries),
    ] {
        gauge(encoder, name, help, value)?;
    }
    let peers = engine.membership.peers_of(status.node);
    let lags =
        peers.filter_map(|peer| Some((peer, engine.commit_index.0.saturating_sub(engine.progress.get(&peer)?.0))));
    gauges_by(encoder, "quorate_peer_lag_entries", "At a leader: committed entries that a peer lacks", "peer", lags)
}

fn encode_diagnostics(encoder: &mut DescriptorEncoder<'_>, diagnostics: &Diagnostics) -> fmt::Result {
    let Some(local) = diagnostics.local_reads else { return Ok(()) };
    let is_trusted = u64::from(local.clock == ClockState::Trusted);
    gauge(encoder, "quorate_clock_trusted", "1 if this node trusts its clock for local reads", is_trusted)?;
    counter(encoder, "quorate_local_reads", "Read barriers that were served from the voters' reports", local.served)?;
    counter(encoder, "quorate_local_read_fallbacks", "Local read barriers that have asked a quorum", local.fallbacks)
}

fn encode_queues(encoder: &mut DescriptorEncoder<'_>, status: &ReplicaStatus, counts: &ReplicaCounts) -> fmt::Result {
    let (engine, stalls) = (&status.engine, status.stalls);
    let queues = [
        ("requests", counts.pending_requests),
        ("messages", counts.pending_messages),
        ("disk", counts.pending_writes),
        ("commit", engine.last_index.0.saturating_sub(engine.commit_index.0)),
        ("apply", engine.commit_index.0.saturating_sub(status.applied_index.0)),
    ];
    gauges_by(encoder, "quorate_queue_length", "Items that wait in a queue", "queue", queues)?;
    let Pressure { disk, link, state_machine, .. } = counts.pressure;
    let waits = [(Queue::Disk, disk), (Queue::Link, link), (Queue::StateMachine, state_machine)];
    let waits = waits.map(|(queue, wait)| (queue.name(), wait.as_secs_f64()));
    gauges_by(encoder, "quorate_queue_wait_seconds", "How long this node's writes wait in a queue", "queue", waits)?;
    let refusals = Queue::ALL.map(|queue| [("queue", queue.name())]).into_iter().zip(counts.refused_commands);
    counters_by(encoder, "quorate_refused_commands", "Commands that were refused because a queue was full", refusals)?;
    let stalls = [("engine", stalls.engine), ("disk", stalls.disk), ("applier", stalls.applier)];
    let stalls = stalls.map(|(part, time)| (part, time.as_secs_f64()));
    gauges_by(encoder, "quorate_stall_seconds", "How long a part has made no progress", "part", stalls)
}

fn encode_work(encoder: &mut DescriptorEncoder<'_>, counts: &ReplicaCounts) -> fmt::Result {
    for (name, help, value) in [
        ("quorate_applied_entries", "Entries applied by the state machine", counts.applied_entries),
        ("quorate_elections_started", "Times this node became a candidate", counts.elections_started),
        ("quorate_leaderships", "Times this node became the leader", counts.leaderships),
    ] {
        counter(encoder, name, help, value)?;
    }
    for (name, help, durations) in [
        ("quorate_log_sync_duration_seconds", "Time to write and sync a batch", &counts.sync_durations),
        ("quorate_apply_duration_seconds", "Time to apply a batch of entries", &counts.apply_durations),
    ] {
        histogram(encoder.encode_descriptor(name, help, None, MetricType::Histogram)?, durations)?;
    }
    let labels = ITERATIONS.map(|(thread, cause)| [("thread", thread), ("cause", cause)]);
    let help = "Loop iterations of over 50 ms in threads that must not wait";
    counters_by(encoder, "quorate_slow_iterations", help, labels.into_iter().zip(counts.slow_iterations))
}

/// Encodes the writes, the memory and the scrub of a store.
///
/// # Errors
/// [`fmt::Error`] if the encoder fails.
pub fn encode_store(encoder: &mut DescriptorEncoder<'_>, counts: &StoreCounts) -> fmt::Result {
    let StoreCounts { log, table_writes, memory_bytes, failed_snapshots, scrub } = counts;
    for (name, help, value) in [
        ("quorate_log_syncs", "Waits for the disk, by the log", log.syncs),
        ("quorate_log_writes", "Batches written to the log", log.writes),
        ("quorate_log_entries", "Entries written to the log", log.entries),
        ("quorate_log_bytes", "Payload bytes of the entries written to the log", log.bytes),
        (
            "quorate_log_rewritten_entries",
            "Entries written to the log where one had been written before",
            log.rewritten_entries,
        ),
        ("quorate_log_rewritten_bytes", "Payload bytes of the rewritten entries", log.rewritten_bytes),
        ("quorate_tables_writes", "Batches written to the state machine's tables", *table_writes),
        ("quorate_failed_snapshots", "Snapshots that could not be taken", *failed_snapshots),
        ("quorate_scrub_bytes", "Bytes that the scrub has read", scrub.bytes),
        ("quorate_scrub_passes", "Completed passes of the scrub", scrub.passes),
        ("quorate_damaged_snapshots", "Snapshots deleted because they were damaged", scrub.damaged_snapshots),
        ("quorate_table_repairs", "Times that damaged tables were replaced", scrub.table_repairs),
    ] {
        counter(encoder, name, help, value)?;
    }
    gauge(encoder, "quorate_store_memory_bytes", "Memory of the store's buffers and caches", *memory_bytes)
}
