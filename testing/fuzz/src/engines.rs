//! The messages between the engines of two nodes.
//!
//! Decoding must withstand any bytes. An engine, however, trusts its peers: a forged message can break safety, and an
//! engine stops on purpose if a message contradicts its log. So engines are stepped only with the messages that other
//! engines have sent, and the input chooses the order, the losses, the duplicates and the crashes.

use consensus_api::{Engine, SeededRandom};
use engine_core::{ProtocolEngine, Switchable};
use engine_multipaxos::{MultiPaxos, MultiPaxosProtocol};
use engine_quepaxa::{QuePaxa, QuePaxaProtocol};
use engine_raft::{Raft, RaftProtocol};
use testkit::engine::schedules::follow_schedule;

use crate::{Format, Target};

/// A message between two nodes of the service, which wraps a message of any protocol.
pub(crate) type ServiceMessage =
    <ProtocolEngine<Switchable<RaftProtocol, MultiPaxosProtocol, QuePaxaProtocol>> as Engine>::Message;

const SCHEDULE_BYTES_MAX: usize = 4000;
const CLUSTER_MEMORY_BYTES_MAX: usize = 64 << 20;

/// Decodes the messages of each engine.
pub static ENGINE_MESSAGES: Target = Target {
    name: "engine_messages",
    formats: &[
        Format::of::<engine_raft::Message>(),
        Format::of::<engine_multipaxos::Message>(),
        Format::of::<ServiceMessage>(),
        Format::of::<engine_quepaxa::Message>(),
    ],
};

/// Delivers the messages in a cluster of each engine as the input says, and checks the invariants of `testkit`.
pub static ENGINE_SCHEDULES: Target = Target {
    name: "engine_schedules",
    formats: &[
        Format { run: run_schedule::<Raft>, seeds: schedules, memory_bytes_max: CLUSTER_MEMORY_BYTES_MAX },
        Format { run: run_schedule::<MultiPaxos>, seeds: schedules, memory_bytes_max: CLUSTER_MEMORY_BYTES_MAX },
        Format { run: run_schedule::<QuePaxa>, seeds: schedules, memory_bytes_max: CLUSTER_MEMORY_BYTES_MAX },
    ],
};

fn run_schedule<E: Engine>(schedule: &[u8]) -> bool {
    let is_valid = schedule.len() <= SCHEDULE_BYTES_MAX;
    if is_valid {
        follow_schedule::<E>(schedule);
    }
    is_valid
}

fn schedules() -> Vec<Vec<u8>> {
    let schedule = |seed: u64| -> Vec<u8> {
        let mut random = SeededRandom::new(seed);
        (0..SCHEDULE_BYTES_MAX / 2).map(|_| random.below(256) as u8).collect()
    };
    (0..6).map(schedule).collect()
}
