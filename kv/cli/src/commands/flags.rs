//! Flags and value parsers that several commands share.

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::TypedValueParser;
use kv_api::EngineCatalog;
use kv_client::protocol::Consistency;
use kv_relay::duration;

pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// The maximum validity of a certificate, in days.
const DAYS_MAX: u32 = 36_500;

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

/// Returns a parser of a duration within `range`. A number without a unit is a multiple of `default_unit`.
pub(crate) fn time(default_unit: Duration, range: RangeInclusive<Duration>) -> impl TypedValueParser<Value = Duration> {
    move |text: &str| -> Result<Duration, String> {
        parse(text, default_unit)?.filter(|time| range.contains(time)).ok_or_else(|| {
            let (min, max) = (range.start().as_secs_f64(), range.end().as_secs_f64());
            format!("write a time between {min} and {max} seconds, with a unit such as ms, s, m or h")
        })
    }
}

/// Returns a parser of a duration whose default unit and `range` are in seconds.
pub(crate) fn seconds(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = Duration> {
    time(SECOND, Duration::from_secs(*range.start())..=Duration::from_secs(*range.end()))
}

/// Returns a parser of a duration whose default unit and `range` are in milliseconds.
pub fn millis(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = Duration> {
    time(MILLISECOND, Duration::from_millis(*range.start())..=Duration::from_millis(*range.end()))
}

/// Parses a duration, by default in milliseconds, and returns its number of milliseconds.
///
/// # Errors
/// A message that says what to write, if the text is not a duration of whole milliseconds.
pub fn whole_millis(text: &str) -> Result<u64, String> {
    whole(text, MILLISECOND)?.ok_or_else(|| "write a time in whole milliseconds, such as 500, 500ms or 2s".to_owned())
}

/// Parses the validity of a certificate, and returns its number of days.
pub(crate) fn days(text: &str) -> Result<u32, String> {
    let days = whole(text, DAY)?.and_then(|days| u32::try_from(days).ok()).filter(|days| (1..=DAYS_MAX).contains(days));
    days.ok_or_else(|| format!("write a time of 1 to {DAYS_MAX} whole days, such as 90, 90d or 12w"))
}

/// Returns the name of the only engine that `text` matches if case is ignored. Otherwise returns `text` unchanged.
pub fn engine_name(text: &str, engines: &EngineCatalog) -> String {
    let mut matches = engines.names().filter(|name| name.as_str().eq_ignore_ascii_case(text));
    match (matches.next(), matches.next()) {
        (Some(name), None) => name.to_string(),
        _ => text.to_owned(),
    }
}

/// Converts a value to lower case.
pub(crate) fn lowercase(text: &str) -> Result<String, Infallible> {
    Ok(text.to_ascii_lowercase())
}

fn whole(text: &str, unit: Duration) -> Result<Option<u64>, String> {
    Ok(parse(text, unit)?.and_then(|time| duration::count(time, unit)))
}

fn parse(text: &str, default_unit: Duration) -> Result<Option<Duration>, String> {
    duration::parse(text, Some(default_unit)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_milliseconds_and_days_take_units() {
        assert_eq!(["500", "2s", "0.5"].map(|text| whole_millis(text).ok()), [Some(500), Some(2000), None]);
        assert_eq!(["90", "2w", "1h", "0"].map(|text| days(text).ok()), [Some(90), Some(14), None, None]);
    }
}
