//! Parses the durations of all flags of the relay and of `kv-service`, which includes the relay's commands.

use std::error::Error;
use std::time::Duration;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The error of a duration with the unit `M`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the unit M could mean minutes or months; write m or months")]
pub struct AmbiguousUnit;

/// Parses a duration with units, such as `500ms`, `1.5s` or `1h30m`. A number without a unit is a multiple of
/// `default_unit`. Returns `None` if the text is malformed, negative or too large, or if it needs a default unit and
/// there is none.
///
/// # Errors
/// [`AmbiguousUnit`].
pub fn parse(text: &str, default_unit: Option<Duration>) -> Result<Option<Duration>, AmbiguousUnit> {
    if text.split(|char: char| !char.is_alphabetic()).any(|unit| unit == "M") {
        return Err(AmbiguousUnit);
    }
    Ok(parse_unambiguous(text.trim(), default_unit))
}

/// Parses the value of a flag that needs a unit.
///
/// # Errors
/// A message that says what to write.
pub fn with_unit(text: &str) -> Result<Duration, Box<dyn Error + Send + Sync>> {
    Ok(parse(text, None)?.ok_or("write a time with its unit, such as 90s or 5m")?)
}

fn parse_unambiguous(text: &str, default_unit: Option<Duration>) -> Option<Duration> {
    // Whole numbers avoid floating point, which would round large values.
    if let Ok(count) = text.parse::<u64>() {
        let nanos = default_unit?.as_nanos().checked_mul(u128::from(count))?;
        // The cast is exact: the remainder is below 10^9.
        return Some(Duration::new(u64::try_from(nanos / NANOS_PER_SECOND).ok()?, (nanos % NANOS_PER_SECOND) as u32));
    }
    match text.parse::<f64>() {
        Ok(count) => Duration::try_from_secs_f64(count * default_unit?.as_secs_f64()).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    }
}

/// Returns how many times `unit` fits into `duration`. Returns `None` if there is a remainder, if the count is too
/// large, or if `unit` is zero.
pub fn count(duration: Duration, unit: Duration) -> Option<u64> {
    let count = duration.as_nanos().checked_div(unit.as_nanos())?;
    u64::try_from(count).ok().filter(|_| count * unit.as_nanos() == duration.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn a_unit_overrides_the_default_unit() {
        for (text, millis) in [("20", 20), ("20.0", 20), ("20ms", 20), ("1.5s", 1500), ("1h30m", 5_400_000)] {
            assert_eq!(parse(text, Some(MILLISECOND)), Ok(Some(Duration::from_millis(millis))), "{text}");
        }
        assert_eq!(parse("18446744073709551615", Some(MILLISECOND)), Ok(Some(Duration::from_millis(u64::MAX))));
        assert_eq!((parse("5", None), parse("5s", None)), (Ok(None), Ok(Some(Duration::from_secs(5)))));
    }

    #[test]
    fn a_malformed_or_negative_duration_is_rejected() {
        for wrong in ["", "s", "-1", "-1s", "NaN", "inf", "1e99", "5x", "1,5s"] {
            assert_eq!(parse(wrong, Some(MILLISECOND)), Ok(None), "{wrong}");
        }
        assert_eq!(["10M", "1h 30M"].map(|text| parse(text, None)), [Err(AmbiguousUnit); 2]);
    }

    #[test]
    fn a_count_has_no_remainder() {
        assert_eq!([2000, 2500].map(|micros| count(Duration::from_micros(micros), MILLISECOND)), [Some(2), None]);
    }
}
