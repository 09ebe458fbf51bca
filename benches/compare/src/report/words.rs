//! The words for figures, ratios, findings and causes, which sentences and tables share.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use compare::units::Unit;

use crate::analysis::{Cause, Finding, Summary};
use crate::estimate::Estimate;
use crate::figure::{Direction, Figure};

/// Returns a figure, and a note with its interval or its maximum. The note may be empty.
pub(super) fn summary(figure: Figure, summary: Summary) -> (String, String) {
    match summary {
        Summary::Mean(Estimate { mean, interval, .. }) => {
            let interval = interval.map(|(low, high)| format!("[{}, {}]", figure.show(low), figure.show(high)));
            (figure.show(mean), interval.unwrap_or_default())
        }
        Summary::Maxima(spread) => (figure.show(spread.median), format!("maximum {}", figure.show(spread.max))),
        Summary::Unrecovered { count, rounds, median } => {
            let median = median.map(|median| format!(" (median {})", figure.show(median)));
            ("did not recover".to_owned(), format!("in {count} of {rounds} rounds{}", median.unwrap_or_default()))
        }
    }
}

pub(super) fn ratio(Estimate { mean, interval, .. }: Estimate) -> String {
    // A whole number would lose its zeros, and 1.00 would look exact.
    let digits =
        |value: f64| if (0.1..10.0).contains(&value) { format!("{value:.2}") } else { Unit::Count.show(value) };
    let interval = interval.map(|(low, high)| format!(" [{},\u{a0}{}]", digits(low), digits(high)));
    format!("{}\u{a0}×{}", digits(mean), interval.unwrap_or_default())
}

pub(super) fn finding(figure: Figure, finding: Finding) -> &'static str {
    let differs = |ordering: Ordering| match (figure.direction(), ordering.is_gt()) {
        (Direction::Higher, true) | (Direction::Lower, false) => "better",
        (Direction::Higher, false) | (Direction::Lower, true) => "worse",
        (Direction::Neither, true) => "higher",
        (Direction::Neither, false) => "lower",
    };
    match finding {
        Finding::TooFewRounds => "too few rounds",
        Finding::Unrecovered(None) => "recovery differs between rounds",
        Finding::Unrecovered(Some(Ordering::Equal)) => "neither recovered",
        Finding::NoDifference => "no difference seen",
        Finding::WithinNoise => "within the A/A noise",
        Finding::Differs(ordering) | Finding::Unrecovered(Some(ordering)) => differs(ordering),
    }
}

pub(super) fn cause(cause: &Cause) -> String {
    let names = |settings: &BTreeSet<String>| list(settings.iter().cloned().collect());
    match cause {
        Cause::Settings(settings) => format!("caused by {}", names(settings)),
        Cause::Protocol(varied) => format!("caused by the protocol: it stays with and without {}", names(varied)),
        Cause::Implementation(varied) => {
            format!("caused by the implementation: it stays with and without {}", names(varied))
        }
        Cause::Unknown => "cause not isolated".to_owned(),
    }
}

/// Joins items as in a sentence: "a, b and c".
pub(super) fn list(mut items: Vec<String>) -> String {
    match items.pop() {
        Some(last) if !items.is_empty() => format!("{} and {last}", items.join(", ")),
        last => last.unwrap_or_default(),
    }
}

/// Returns a number with its noun: "1 round", "5 rounds".
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns the label of a figure for a heading.
pub(super) fn title(figure: Figure) -> String {
    let label = figure.label();
    if label.starts_with("p9") { label.to_owned() } else { label[..1].to_uppercase() + &label[1..] }
}
