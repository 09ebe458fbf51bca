//! Flags and value parsers that several commands share.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::TypedValueParser;
use kv_client::protocol::Consistency;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Freshness {
    /// Sees every write that was acknowledged before the read began
    #[default]
    Linearizable,
    /// The same, but served under the leader's lease: relies on bounded clock drift
    Lease,
    /// Reads the node's local state, which may be out of date
    Stale,
}

impl From<Freshness> for Consistency {
    fn from(freshness: Freshness) -> Consistency {
        match freshness {
            Freshness::Linearizable => Consistency::Linearizable,
            Freshness::Lease => Consistency::Lease,
            Freshness::Stale => Consistency::Stale,
        }
    }
}

pub(crate) fn seconds(range: RangeInclusive<i64>) -> impl TypedValueParser<Value = Duration> {
    clap::value_parser!(u32).range(range).map(|seconds| Duration::from_secs(seconds.into()))
}

/// Returns a parser for a flag whose value is a whole number of milliseconds within `range`. The range must fit in a
/// `u32`.
pub fn millis(range: RangeInclusive<i64>) -> impl TypedValueParser<Value = Duration> {
    clap::value_parser!(u32).range(range).map(|millis| Duration::from_millis(millis.into()))
}
