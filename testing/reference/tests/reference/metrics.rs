//! Generates `docs/reference/metrics.md` from the text that a node gives to Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{ClockState, LocalReadsState, LogIndex, Member, Membership, NodeId, StoreId};
use kv_api::protocol::ErrorCode;
use kv_core::metrics::{Format, Outcome, Reading};
use kv_core::testing::FakeLog;
use reference::{assert_current, fill, names, sentences};
use regex::Regex;

/// The labels whose values all appear in every reading, and that no other page lists.
const FIXED_LABELS: [&str; 5] = ["cause", "lane", "part", "queue", "thread"];

/// Returns the reading of a leader with a peer and with local reads, which has every metric.
fn reading() -> Reading {
    let member = |id| (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(id.into()), priority: 0 });
    let mut reading = FakeLog::new(Membership::of_voters([member(1), member(2)])).service().metrics().read();
    reading.status.engine.progress.insert(NodeId(2), LogIndex::ZERO);
    Arc::make_mut(&mut reading.status.diagnostics).local_reads =
        Some(LocalReadsState { clock: ClockState::Trusted, served: 0, fallbacks: 0 });
    reading
}

/// Returns the name of each metric in the classic text format, with its type, its labels and its help.
fn metrics(text: &str) -> BTreeMap<String, String> {
    let label = Regex::new(r#"(\w+)="([^"]*)""#).unwrap();
    let describe = |family: &str| {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (_, [name, value]) in lines.flat_map(|line| label.captures_iter(line)).map(|found| found.extract()) {
            labels.entry(name).or_default().insert(value);
        }
        labels.remove("le");
        let by = if labels.is_empty() { String::new() } else { format!(" by {}", names(labels.keys())) };
        let fixed = labels.iter().filter(|(name, _)| FIXED_LABELS.contains(name));
        let values: String = fixed.map(|(name, values)| format!(" `{name}` is one of {}.", names(values))).collect();
        (name.to_owned(), format!("`{name}` ({kind}{by}): {}{values}", sentences(help)))
    };
    text.split("# HELP ").skip(1).map(describe).collect()
}

/// Returns the name of each outcome that has HTTP error statuses, with these statuses.
fn outcomes() -> impl Iterator<Item = (String, String)> {
    let mut outcomes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for status in BTreeSet::from(ErrorCode::ALL.map(ErrorCode::status)).into_iter().filter(|status| *status >= 400) {
        let name = format!("{:?}", Outcome::of_status(status)).to_lowercase();
        outcomes.entry(name).or_default().push(status.to_string());
    }
    outcomes.into_iter().map(|(name, all)| (format!("outcome {name}"), format!("`{name}` ({})", all.join(", "))))
}

#[tokio::test]
async fn the_reference_of_the_metrics_is_current() {
    let own = metrics(&reading().into_text(Format::Classic).unwrap());
    let etcd = metrics(&reading().into_text_for_etcd(Format::Classic).unwrap());
    let etcd =
        etcd.iter().filter(|(name, _)| !own.contains_key(*name)).map(|(_, text)| format!("- {text}\n")).collect();
    let values = own.into_iter().chain(outcomes()).chain([("etcd".to_owned(), etcd)]);
    assert_current("docs/reference/metrics.md", &fill("metrics", values));
}
