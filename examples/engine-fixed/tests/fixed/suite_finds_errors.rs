//! The conformance suite finds faulty engines.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::panic::{AssertUnwindSafe, catch_unwind};

use consensus_api::*;
use engine_core::EngineMessage;
use engine_fixed::{FixedLeader, Message};
use testkit::engine::{Capabilities, durability, leader_failure, normal_operation, reads, schedules};

type Wrapped = EngineMessage<Message>;

const CAPABILITIES: Capabilities =
    Capabilities { elects_leaders: false, changes_members: false, transfers_leadership: false };

// Faults.
const SENDS_BEFORE_WRITE: u8 = 1;
const COMMITS_RECEIVED: u8 = 2;
const SERVES_STALE_READS: u8 = 3;
const HAS_NO_LIMITS: u8 = 4;
const DROPS_REJECTIONS: u8 = 5;
const READS_CLOCK: u8 = 6;

#[derive(Debug)]
struct Faulty<const FAULT: u8>(FixedLeader);

impl<const FAULT: u8> Engine for Faulty<FAULT> {
    type Message = Wrapped;
    const ENGINES: EngineSet = EngineSet::new(&[EngineInfo::new("faulty")]);

    fn recover(mut config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        if FAULT == HAS_NO_LIMITS {
            config.limits.uncommitted_entries_max = usize::MAX;
        }
        Ok(Faulty(FixedLeader::recover(config, recovered, now)?))
    }

    fn step(&mut self, now: MonoTime, input: Input<Wrapped>) {
        if FAULT == COMMITS_RECEIVED
            && let Input::Message { from, message: EngineMessage::Protocol(Message::Append { ballot, entries, .. }) } =
                &input
            && let Some(last) = entries.last()
        {
            let (from, through) = (*from, last.index);
            let all = Message::Append { ballot: *ballot, entries: entries.clone(), commit: through };
            return self.0.step(now, Input::Message { from, message: EngineMessage::Protocol(all) });
        }
        self.0.step(now, input);
    }

    fn take_effects(&mut self) -> Effects<Wrapped> {
        let mut effects = self.0.take_effects();
        match FAULT {
            SENDS_BEFORE_WRITE => effects.messages.iter_mut().for_each(|outgoing| outgoing.after = WriteId(0)),
            SERVES_STALE_READS => effects.reads_ready.iter_mut().for_each(|ready| ready.index = LogIndex::ZERO),
            DROPS_REJECTIONS => effects.rejected.clear(),
            READS_CLOCK => {
                let nanos = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().subsec_nanos();
                effects.log_read.push(LogRead {
                    id: LogReadId(u64::MAX),
                    first: LogIndex(1),
                    last: LogIndex(1),
                    bytes_max: nanos as usize,
                });
            }
            _ => {}
        }
        effects
    }

    fn deadline(&self) -> MonoTime {
        self.0.deadline()
    }

    fn status(&self) -> EngineStatus {
        self.0.status()
    }
}

fn is_found(test: fn(Capabilities)) {
    assert!(catch_unwind(AssertUnwindSafe(|| test(CAPABILITIES))).is_err(), "a faulty engine passes");
}

#[test]
fn an_engine_that_sends_before_its_write_is_durable_is_found() {
    is_found(durability::an_unsynced_write_does_not_count_towards_a_quorum::<Faulty<SENDS_BEFORE_WRITE>>);
    is_found(schedules::committed_entries_survive_random_faults::<Faulty<SENDS_BEFORE_WRITE>>);
}

#[test]
fn an_engine_that_commits_received_entries_is_found() {
    is_found(schedules::committed_entries_survive_random_faults::<Faulty<COMMITS_RECEIVED>>);
}

#[test]
fn an_engine_that_serves_stale_reads_is_found() {
    is_found(reads::a_read_sees_acknowledged_writes::<Faulty<SERVES_STALE_READS>>);
}

#[test]
fn an_engine_without_limits_is_found() {
    is_found(normal_operation::proposals_over_a_limit_are_rejected::<Faulty<HAS_NO_LIMITS>>);
}

#[test]
fn an_engine_that_does_not_respond_to_clients_is_found() {
    is_found(leader_failure::the_cluster_handles_a_leader_crash::<Faulty<DROPS_REJECTIONS>>);
}

#[test]
fn an_engine_that_reads_a_clock_is_found() {
    is_found(schedules::the_same_inputs_give_the_same_effects::<Faulty<READS_CLOCK>>);
}
