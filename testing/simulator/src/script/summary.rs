//! Summaries of long runs: the important events, and the number of messages of each kind.

use std::collections::BTreeMap;

use consensus_api::MonoTime;

use crate::trace::Event;
use crate::transcript;

/// More events of a kind than this are counted instead of listed.
const LISTED_MAX: usize = 4;

fn counted_kind(event: &Event) -> Option<&'static str> {
    match event {
        Event::Proposed(..) => Some("proposals"),
        Event::Acknowledged(..) => Some("acknowledgements"),
        Event::Rejected(_) => Some("rejections"),
        Event::Committed(..) => Some("commits"),
        Event::EntriesRead(..) => Some("log reads"),
        Event::LogReadRequested(..) => Some("requested log reads"),
        _ => None,
    }
}

pub(super) fn lines(events: &[(MonoTime, Event)]) -> Vec<String> {
    let mut counts: BTreeMap<&'static str, usize> = BTreeMap::new();
    for kind in events.iter().filter_map(|(_, event)| counted_kind(event)) {
        *counts.entry(kind).or_default() += 1;
    }
    let is_listed = |event: &Event| {
        let alone = counted_kind(event).is_none_or(|kind| counts.get(kind).is_none_or(|count| *count <= LISTED_MAX));
        alone && transcript::is_important(event)
    };
    let news: Vec<_> = events.iter().filter(|(_, event)| is_listed(event)).cloned().collect();
    let mut lines: Vec<String> =
        transcript::lines(&news).into_iter().map(|line| line.trim_start().to_owned()).collect();
    lines.extend(
        counts.into_iter().filter(|(_, count)| *count > LISTED_MAX).map(|(kind, count)| format!("{count} {kind}")),
    );
    lines.extend(messages(events));
    lines
}

fn messages(events: &[(MonoTime, Event)]) -> Option<String> {
    let mut sent: BTreeMap<String, usize> = BTreeMap::new();
    for (_, event) in events {
        if let Event::Sent(packet) = event {
            *sent.entry(packet.message.name()).or_default() += 1;
        }
    }
    let counts: Vec<String> = sent.into_iter().map(|(name, count)| format!("{count} {name}")).collect();
    (!counts.is_empty()).then(|| format!("messages: {}", counts.join(", ")))
}
