//! Draws a history as one HTML page without external files: a lane for each client, a bar from each call to its return.
//!
//! The columns are the calls and returns in their order, not their times: microseconds and pauses of seconds do not fit
//! on one scale, and linearizability depends only on the order. The bars are items of a CSS grid, so the browser stacks
//! overlapping bars. The template is `page.html`.

use std::collections::BTreeMap;

use super::{CheckResult, Operation, Outcome};

const OPERATIONS_MAX: usize = 2_000;
/// If a history has more operations than this, only the counterexample's key is drawn.
const ALL_KEYS_MAX: usize = 400;

/// Returns a self-contained HTML page that draws a history and the result of its check. The page draws at most 2,000
/// operations, around the counterexample if there is one, and says how many it draws.
pub fn page(history: &[Operation], verdict: &CheckResult, title: &str) -> String {
    let (class, headline, summary, details) = match verdict {
        CheckResult::Linearizable => {
            ("good", "linearizable", "An order explains all results.".to_string(), String::new())
        }
        CheckResult::NotLinearizable(found) => ("bad", "not linearizable", found.reason(history), found.list(history)),
        CheckResult::Unknown(reason) => ("open", "unknown", reason.to_string(), String::new()),
    };
    let counterexample = if let CheckResult::NotLinearizable(found) = verdict { Some(found) } else { None };
    let drawn = drawn(history, verdict);
    let mut times: Vec<u64> =
        drawn.iter().flat_map(|index| [Some(history[*index].call), end(&history[*index])]).flatten().collect();
    times.sort_unstable();
    times.dedup();
    // Each time has two columns, so that an operation of one nanosecond has a bar and operations that touch overlap.
    let column = |time: u64| 2 * times.partition_point(|other| *other < time);
    let columns = 2 * times.len() + 1;
    let mut lanes: BTreeMap<u64, String> = BTreeMap::new();
    for index in &drawn {
        let operation = &history[*index];
        let outcome = match operation.outcome {
            Outcome::Fail => "fail",
            Outcome::Ok if operation.returned.is_some() => "ok",
            _ => "unknown",
        };
        let mark = match counterexample {
            Some(found) if found.breaks_at == *index => " breaks\" id=\"break",
            Some(found) if found.operations.contains(index) => " involved",
            _ => "",
        };
        // Grid lines count from 1. A bar without an end reaches the edge.
        let (from, to) = (column(operation.call) + 1, end(operation).map_or(columns, |end| column(end) + 1) + 1);
        *lanes.entry(operation.client).or_default() += &format!(
            "<div class=\"bar {outcome}{mark}\" style=\"grid-column:{from}/{to}\" title=\"{}\"><span>{}</span></div>\n",
            escape(&operation.describe()),
            escape(&operation.action.to_string())
        );
    }
    let lane = |(client, bars): (&u64, &String)| {
        format!("<div class=\"lane\"><b>client {client}</b><div class=\"track\">{bars}</div></div>\n")
    };
    let breaks_at =
        counterexample.and_then(|found| history.get(found.breaks_at)?.returned).map(|time| column(time) + 1);
    format!(
        include_str!("page.html"),
        title = escape(title),
        class = class,
        headline = headline,
        columns = columns,
        summary = escape(&summary),
        link = if counterexample.is_some() { "<a href=\"#break\">Show it</a>" } else { "" },
        details = if details.is_empty() { details } else { format!("<pre>{}</pre>", escape(&details)) },
        drawn = drawn.len(),
        all = history.len(),
        lanes = lanes.iter().map(lane).collect::<String>(),
        line = if breaks_at.is_some() { "<div class=\"line\"></div>" } else { "" },
        breaks_at = breaks_at.unwrap_or_default(),
    )
}

/// Returns the latest time at which the operation can have taken effect.
fn end(operation: &Operation) -> Option<u64> {
    operation.returned.filter(|_| operation.outcome != Outcome::Unknown)
}

/// Returns the indexes of the operations to draw.
fn drawn(history: &[Operation], verdict: &CheckResult) -> Vec<usize> {
    let mut drawn: Vec<usize> = (0..history.len()).collect();
    drawn.sort_by_key(|index| history[*index].call);
    if let CheckResult::NotLinearizable(found) = verdict
        && drawn.len() > ALL_KEYS_MAX
    {
        drawn.retain(|index| history[*index].action.key() == found.key);
        if drawn.len() > OPERATIONS_MAX {
            // Draw the last operations before the history breaks, and as many of the counterexample's operations as
            // fit.
            let breaks_at = history[found.breaks_at].returned;
            let end = drawn.partition_point(|index| Some(history[*index].call) <= breaks_at);
            let involved = found.operations.iter().rev().take(OPERATIONS_MAX / 2).copied();
            drawn = drawn[end.saturating_sub(OPERATIONS_MAX / 2)..end].iter().copied().chain(involved).collect();
            drawn.sort_by_key(|index| (history[*index].call, *index));
            drawn.dedup();
        }
    }
    drawn.truncate(OPERATIONS_MAX);
    drawn
}

/// Escapes text for HTML. Control characters, which HTML forbids, are replaced.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            '\n' | '\t' => escaped.push(character),
            control if control.is_control() => escaped.push(char::REPLACEMENT_CHARACTER),
            other => escaped.push(other),
        }
    }
    escaped
}
