//! `raft16k` and `paxos16k`: the two engines with room for 16,384 open entries, for experiments with long tails.
//!
//! Nodes with different α would disagree on who votes. As engines of their own they share neither a cluster nor a data
//! directory with nodes that have the default, which a flag would not ensure.

use consensus_api::{
    Effects, Engine, EngineConfig, EngineError, EngineName, EngineStatus, Input, MonoTime, ReadMode, Recovered,
};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;

const OPEN_ENTRIES_MAX: usize = 16_384;

pub(crate) trait Named: Engine {
    const LONG_TAIL_NAME: EngineName;
}

impl Named for Raft {
    const LONG_TAIL_NAME: EngineName = EngineName::new("raft16k");
}

impl Named for MultiPaxos {
    const LONG_TAIL_NAME: EngineName = EngineName::new("paxos16k");
}

#[derive(Debug)]
pub(crate) struct LongTail<E>(E);

impl<E: Named> Engine for LongTail<E> {
    type Message = E::Message;

    const NAME: EngineName = E::LONG_TAIL_NAME;
    const READS: &'static [ReadMode] = E::READS;

    fn recover(mut config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let window = consensus_api::OptionValue::Number(OPEN_ENTRIES_MAX as u64);
        config.options.set(&engine_multipaxos::options::RECONFIGURATION_WINDOW, window);
        config.limits.uncommitted_entries_max = OPEN_ENTRIES_MAX;
        config.limits.inflight_messages_max = OPEN_ENTRIES_MAX;
        E::recover(config, recovered, now).map(LongTail)
    }

    fn step(&mut self, now: MonoTime, input: Input<E::Message>) {
        self.0.step(now, input);
    }

    fn take_effects(&mut self) -> Effects<E::Message> {
        self.0.take_effects()
    }

    fn deadline(&self) -> MonoTime {
        self.0.deadline()
    }

    fn status(&self) -> EngineStatus {
        self.0.status()
    }
}
