//! The words for figures, ratios, findings and causes, which sentences and tables share.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use compare::units::{Unit, whole};

use crate::analysis::{Cause, Finding, Summary};
use crate::estimate::Estimate;
use crate::figure::{Direction, Figure};
use crate::plan::ClientApi;
use crate::results::Experiment;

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
        Cause::BaselineSettings(settings) => format!("it goes if the baseline changes {}", names(settings)),
        Cause::Protocol(varied) => format!("caused by the protocol: it stays with and without {}", names(varied)),
        Cause::Implementation(varied) => {
            format!("caused by the implementation: it stays with and without {}", names(varied))
        }
        Cause::Unknown => "cause not isolated".to_owned(),
    }
}

/// Names the connections of a subject in a case, such as "256 connections". A case without a load has none.
pub(super) fn connections(run: &Experiment, of: (&str, &str)) -> Option<String> {
    let count = *run.values(Figure::Connections, of).first()? as u64;
    let (plan, case) = (&run.plan, run.plan.case(of.1)?);
    let subject = plan.subject(of.0).or(plan.subject(&plan.baseline))?;
    // In an open loop, an HTTP client opens a further connection while its others are busy.
    let may_grow =
        subject.protocol_in(case) == ClientApi::Http && case.rate_per_s.is_some() && case.connections.is_none();
    let bound = if may_grow { "at least " } else { "" };
    Some(format!("{bound}{} connection{}", whole(count), if count == 1 { "" } else { "s" }))
}

/// Names the connections, the age of the store and the MTU of a subject in a case.
pub(super) fn load(run: &Experiment, of: (&str, &str)) -> String {
    let case = run.plan.case(of.1);
    let store = case.map(|case| match case.aged_puts {
        0 => "new store".to_owned(),
        puts => format!("store aged by {} puts to {} keys", whole(puts), whole(case.keys)),
    });
    let mtu = case.and_then(|case| case.mtu_bytes).map(|bytes| format!("MTU of {} B", whole(bytes.into())));
    [connections(run, of), store, mtu].into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Returns what follows each figure of a run.
pub(super) fn origin(run: &Experiment) -> &'static str {
    if run.is_simulated() { " (simulated)" } else { "" }
}

/// Names the operations that have failed in all rounds, and those of them that may have taken effect.
pub(super) fn failures(run: &Experiment, of: (&str, &str)) -> String {
    let sum = |figure| run.values(figure, of).into_iter().reduce(|sum, count| sum + count).map(|sum| whole(sum as u64));
    let unknown = sum(Figure::UnknownOperations).map(|count| format!(", {count} of them unknown"));
    sum(Figure::FailedOperations)
        .map_or(String::new(), |count| format!("{count} failed operations{}", unknown.unwrap_or_default()))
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
