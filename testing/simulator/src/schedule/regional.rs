//! Switches an option for clusters across regions on, in the run of any seed.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use consensus_api::{NodeId, OptionValue, ReadMode, SeededRandom};
use engine_core::direct_acks::DIRECT_ACKS;
use engine_core::local_reads::{
    LOCAL_READS_CHECK_CLOCK, LOCAL_READS_CLOCK_SKEW_MS, LOCAL_READS_HOLD_MS, LOCAL_READS_INTERVAL_MS,
};

use super::Knobs;
use super::knobs::one_of;
use crate::world::WallClocks;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Regional {
    /// Direct acknowledgements, in some runs at all nodes but one
    DirectAcks,
    /// Local reads, with every clock at the edge of its bound
    LocalReads,
    /// The hold of local reads, with clocks far beyond their bound. Clients use only the other read modes
    WrongClocks,
}

impl fmt::Display for Regional {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

impl Knobs {
    pub(super) fn switch_on(&mut self, option: Regional, seed: u64) {
        let random = &mut SeededRandom::new(seed ^ 0x7265_6769_6f6e);
        if option == Regional::DirectAcks {
            self.options.set(&DIRECT_ACKS, OptionValue::Bool(true));
            self.without_direct_acks = (random.below(4) == 0).then(|| NodeId(1 + random.below(self.nodes)));
            return;
        }
        let (hold_ms, skew_ms) = one_of(random, [(2, 4), (10, 1), (30, 1), (30, 10), (60, 4), (60, 20)]);
        self.options.set(&LOCAL_READS_HOLD_MS, OptionValue::Number(hold_ms));
        self.options.set(&LOCAL_READS_CLOCK_SKEW_MS, OptionValue::Number(skew_ms));
        self.options.set(&LOCAL_READS_INTERVAL_MS, OptionValue::Number(one_of(random, [5, 20, 20])));
        self.options.set(&LOCAL_READS_CHECK_CLOCK, OptionValue::Bool(true));
        let reported_error = Duration::from_millis(skew_ms) / 2;
        let error = if option == Regional::WrongClocks { Duration::from_millis(100) } else { reported_error };
        self.wall_clocks = WallClocks { error, reported_error };
        if option == Regional::LocalReads {
            // The clients take the modes in turn, and some runs have a single client.
            self.workload.reads = self.workload.reads.iter().flat_map(|other| [ReadMode::Local, *other]).collect();
        }
    }
}
