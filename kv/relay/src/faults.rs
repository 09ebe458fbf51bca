//! The faults of a link, and changes to them.
//!
//! | fault | effect |
//! | --- | --- |
//! | `delay` | a fixed delay |
//! | `jitter` | the mean of an additional exponential delay, which reorders packets |
//! | `uniform_jitter` | the maximum of an additional uniform delay, which reorders packets too |
//! | `loss` | the share of packets that is lost |
//! | `duplicate` | the share that arrives twice, each copy with its own jitter |
//! | `reorder` | the share that is delayed by [`REORDER_HOLD`](crate::link::REORDER_HOLD), so that others overtake it |
//! | `rate` | bytes per second; excess packets wait in a queue and are lost when it is full |
//! | `cut` | all packets are lost, including those in transit |

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::duration;
use crate::error::RelayError;
use crate::names::serialize_as_text;

/// The maximum of the delay and of each jitter, in microseconds.
const DELAY_US_MAX: u64 = 60_000_000;
/// The minimum rate, in bytes per second. A lower rate would delay a full packet beyond every timeout.
const RATE_MIN: u64 = 1_000;
/// The minimum queue size, which holds one packet of the usual size.
const QUEUE_BYTES_MIN: u64 = 1_500;
const QUEUE_BYTES_MAX: u64 = 16 << 20;

/// Parses a number with at most `decimals` decimals and multiplies it by 10^`decimals`: "0.25" with three gives 250.
fn fixed_point(text: &str, decimals: usize) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let digits = format!("{whole}{fraction:0<decimals$}");
    let is_number = !whole.is_empty() && (1..=decimals).contains(&fraction.len());
    // `parse` would accept a sign.
    (is_number && digits.bytes().all(|byte| byte.is_ascii_digit())).then(|| digits.parse().ok())?
}

/// Formats a number as the inverse of [`fixed_point`], without trailing zeros.
fn show_fixed_point(number: u64, decimals: usize) -> String {
    let unit = 10_u64.pow(decimals as u32);
    let text = format!("{}.{:0decimals$}", number / unit, number % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Parses a duration, by default in milliseconds, and returns it in whole microseconds.
fn parse_ms(text: &str) -> Result<u64, RelayError> {
    duration::parse(text, Some(Duration::from_millis(1)))?
        .and_then(|time| duration::count(time, Duration::from_micros(1)))
        .ok_or_else(|| RelayError::MalformedTime { found: text.to_owned() })
}

fn in_ms(micros: u64) -> String {
    show_fixed_point(micros, 3)
}

/// A share of packets, in thousandths; written `5%` or `0.1%`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline))]
pub struct Share {
    permille: u16,
}

serialize_as_text!(Share);

impl Share {
    /// The share that affects no packets.
    pub const NONE: Share = Share { permille: 0 };

    /// Creates a share from thousandths. Values above 1000 count as 1000.
    pub fn from_permille(permille: u16) -> Share {
        Share { permille: permille.min(1000) }
    }

    /// Returns the share in thousandths, at most 1000.
    pub fn permille(self) -> u16 {
        self.permille
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", show_fixed_point(self.permille.into(), 1))
    }
}

impl FromStr for Share {
    type Err = RelayError;

    fn from_str(text: &str) -> Result<Share, RelayError> {
        let permille = text.strip_suffix('%').and_then(|percent| fixed_point(percent, 1));
        let permille = permille.and_then(|permille| u16::try_from(permille).ok()).filter(|permille| *permille <= 1000);
        permille.map(|permille| Share { permille }).ok_or_else(|| RelayError::MalformedShare { found: text.to_owned() })
    }
}

/// The faults of one direction of a link. By default a link has no faults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(default))]
pub struct Faults {
    /// The delay of every packet, in microseconds, at most 60 s.
    pub delay_us: u64,
    /// The mean of an additional, exponentially distributed delay, in microseconds, at most 60 s. It reorders packets.
    pub jitter_us: u64,
    /// The maximum of an additional, uniformly distributed delay, in microseconds, at most 60 s.
    #[serde(default)]
    pub uniform_jitter_us: u64,
    /// The share of packets that is lost, such as `"5%"` or `"0.1%"`.
    pub loss: Share,
    /// The share of packets that arrives twice.
    pub duplicate: Share,
    /// The share of packets that is held back for 5 ms, so that later packets overtake them.
    pub reorder: Share,
    /// The rate limit in bytes per second, at least 1,000. Zero means no limit.
    pub rate_bytes_per_s: u64,
    /// The capacity of the queue for packets that exceed the rate limit, from 1,500 bytes to 16 MiB. Further packets
    /// are lost.
    pub queue_bytes: u64,
    /// Whether the link drops all packets, including the packets in transit.
    pub cut: bool,
}

impl Default for Faults {
    fn default() -> Faults {
        Faults {
            delay_us: 0,
            jitter_us: 0,
            uniform_jitter_us: 0,
            loss: Share::NONE,
            duplicate: Share::NONE,
            reorder: Share::NONE,
            rate_bytes_per_s: 0,
            queue_bytes: 256 << 10,
            cut: false,
        }
    }
}

/// A change of some faults. The others are kept.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[group(required = true, multiple = true)]
#[serde(deny_unknown_fields, default)]
pub struct Change {
    /// The delay of every packet, in milliseconds or with a unit, for example 0.25 or 1s
    #[arg(long = "delay-ms", value_name = "TIME", value_parser = parse_ms)]
    pub delay_us: Option<u64>,
    /// The mean of an additional exponential delay, which also reorders packets, in milliseconds or with a unit
    #[arg(long = "jitter-ms", value_name = "TIME", value_parser = parse_ms)]
    pub jitter_us: Option<u64>,
    /// The maximum of an additional uniform delay, which also reorders packets, in milliseconds or with a unit
    #[arg(long = "uniform-jitter-ms", value_name = "TIME", value_parser = parse_ms)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uniform_jitter_us: Option<u64>,
    /// The share of packets that is lost
    #[arg(long, value_name = "PERCENT")]
    pub loss: Option<Share>,
    /// The share of packets that arrives twice
    #[arg(long, value_name = "PERCENT")]
    pub duplicate: Option<Share>,
    /// The share of packets that is held back for 5 ms, so that later ones overtake it
    #[arg(long, value_name = "PERCENT")]
    pub reorder: Option<Share>,
    /// The bandwidth in bytes per second; 0: no limit
    #[arg(long = "rate", value_name = "BYTES", value_parser = input::size::bytes)]
    pub rate_bytes_per_s: Option<u64>,
    /// The size of the queue if a rate is set, in bytes; excess packets are lost
    #[arg(long, value_name = "BYTES", value_parser = input::size::bytes)]
    pub queue_bytes: Option<u64>,
    /// Whether to cut or heal the link. It has no flag, because the commands `cut` and `heal` set it.
    #[arg(skip)]
    pub cut: Option<bool>,
}

impl Change {
    /// Returns a change that cuts a link if `cut` is true and heals it otherwise. The link keeps its other faults.
    pub fn cut(cut: bool) -> Change {
        Change { cut: Some(cut), ..Change::default() }
    }

    /// Returns a change that sets the share of lost packets. The link keeps its other faults.
    pub fn loss(share: Share) -> Change {
        Change { loss: Some(share), ..Change::default() }
    }
}

impl Faults {
    /// Returns a copy of these faults with `change` applied.
    ///
    /// # Errors
    /// [`RelayError::OutOfRange`] if a resulting value is outside the bounds that its field states.
    pub fn with(&self, change: &Change) -> Result<Faults, RelayError> {
        let changed = Faults {
            delay_us: change.delay_us.unwrap_or(self.delay_us),
            jitter_us: change.jitter_us.unwrap_or(self.jitter_us),
            uniform_jitter_us: change.uniform_jitter_us.unwrap_or(self.uniform_jitter_us),
            loss: change.loss.unwrap_or(self.loss),
            duplicate: change.duplicate.unwrap_or(self.duplicate),
            reorder: change.reorder.unwrap_or(self.reorder),
            rate_bytes_per_s: change.rate_bytes_per_s.unwrap_or(self.rate_bytes_per_s),
            queue_bytes: change.queue_bytes.unwrap_or(self.queue_bytes),
            cut: change.cut.unwrap_or(self.cut),
        };
        changed.check()?;
        Ok(changed)
    }

    fn check(&self) -> Result<(), RelayError> {
        let rate = if self.rate_bytes_per_s == 0 { RATE_MIN } else { self.rate_bytes_per_s };
        for (setting, is_valid, found, range) in [
            ("delay-ms", self.delay_us <= DELAY_US_MAX, in_ms(self.delay_us), "at most 60000"),
            ("jitter-ms", self.jitter_us <= DELAY_US_MAX, in_ms(self.jitter_us), "at most 60000"),
            (
                "uniform-jitter-ms",
                self.uniform_jitter_us <= DELAY_US_MAX,
                in_ms(self.uniform_jitter_us),
                "at most 60000",
            ),
            ("rate", rate >= RATE_MIN, rate.to_string(), "at least 1000 bytes per second, or 0 for no limit"),
            (
                "queue-bytes",
                (QUEUE_BYTES_MIN..=QUEUE_BYTES_MAX).contains(&self.queue_bytes),
                self.queue_bytes.to_string(),
                "between 1500 and 16777216",
            ),
        ] {
            if !is_valid {
                return Err(RelayError::OutOfRange { setting, found, range });
            }
        }
        Ok(())
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            (self.cut, "cut".to_owned()),
            (self.delay_us > 0, format!("delay {} ms", in_ms(self.delay_us))),
            (self.jitter_us > 0, format!("jitter {} ms", in_ms(self.jitter_us))),
            (self.uniform_jitter_us > 0, format!("uniform jitter {} ms", in_ms(self.uniform_jitter_us))),
            (self.loss > Share::NONE, format!("loss {}", self.loss)),
            (self.duplicate > Share::NONE, format!("duplicate {}", self.duplicate)),
            (self.reorder > Share::NONE, format!("reorder {}", self.reorder)),
            (self.rate_bytes_per_s > 0, format!("rate {} B/s, queue {} B", self.rate_bytes_per_s, self.queue_bytes)),
        ];
        let parts: Vec<String> = parts.into_iter().filter(|(is_set, _)| *is_set).map(|(_, text)| text).collect();
        f.write_str(if parts.is_empty() { "no faults".to_owned() } else { parts.join(", ") }.as_str())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn a_share_is_a_percentage_with_one_decimal() {
        for (text, permille) in [("0%", 0), ("5%", 50), ("0.1%", 1), ("99.9%", 999), ("100%", 1000)] {
            let share: Share = text.parse().unwrap();
            assert_eq!(share.permille(), permille);
            assert_eq!(share.to_string(), text);
        }
        for wrong in ["", "%", "5", "101%", "0.01%", "-1%", "+5%", "five%", "5.%", "100.1%", "99999999%"] {
            let error = wrong.parse::<Share>().unwrap_err().to_string();
            assert!(error.contains("for example 5%"), "{error}");
        }
    }

    #[test]
    fn a_time_has_up_to_three_decimals() {
        for (text, micros) in [("0", 0), ("20", 20_000), ("0.25", 250), ("1.5", 1_500), ("0.001", 1), ("12.34", 12_340)]
        {
            assert_eq!(parse_ms(text).unwrap(), micros);
            assert_eq!(in_ms(micros), text);
        }
        assert_eq!(parse_ms("20.000").unwrap(), 20_000);
        assert_eq!(["1ms", "250us", "2s"].map(|text| parse_ms(text).unwrap()), [1_000, 250, 2_000_000]);
        for wrong in ["", ".", "0.0001", "100ns", "-1", "1x", "1,5", "1.+5", "18446744073709551615"] {
            let error = parse_ms(wrong).unwrap_err().to_string();
            assert!(error.contains("for example 0.25"), "{error}");
        }
    }

    #[test]
    fn a_change_keeps_all_other_faults() {
        let slow = Faults { delay_us: 20_000, loss: Share::from_permille(50), ..Faults::default() };
        let cut = slow.with(&Change::cut(true)).unwrap();
        assert!(cut.cut && cut.delay_us == 20_000);
        assert_eq!(cut.with(&Change::cut(false)).unwrap(), slow);
    }

    #[test]
    fn an_error_names_the_invalid_setting() {
        for (change, setting) in [
            (Change { delay_us: Some(60_000_001), ..Change::default() }, "delay-ms"),
            (Change { jitter_us: Some(u64::MAX), ..Change::default() }, "jitter-ms"),
            (Change { uniform_jitter_us: Some(u64::MAX), ..Change::default() }, "uniform-jitter-ms"),
            (Change { rate_bytes_per_s: Some(999), ..Change::default() }, "rate"),
            (Change { queue_bytes: Some(0), ..Change::default() }, "queue-bytes"),
        ] {
            let error = Faults::default().with(&change).unwrap_err().to_string();
            assert!(error.starts_with(setting) && error.contains("must be"), "{error}");
        }
    }

    #[test]
    fn faults_are_shown_in_words() {
        let faults = Faults { delay_us: 20_000, loss: Share::from_permille(5), cut: true, ..Faults::default() };
        assert_eq!(faults.to_string(), "cut, delay 20 ms, loss 0.5%");
        assert_eq!(Faults::default().to_string(), "no faults");
    }
}
