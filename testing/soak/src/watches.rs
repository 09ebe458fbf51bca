//! Watches that run for the whole life of a cluster: one over the native protocol and one over HTTP. No watch may miss, repeat or
//! reorder a change.
//!
//! A key's changes are numbered: each write raises its version by one, and a key that is created again starts at 1 with
//! a new creation revision. So a missing change is detected without knowing what was written, unless the next change
//! deletes the key.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_client::http::WatchRequest;
use kv_client::{Change, Client, HttpClient, HttpError};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::BoxError;
use crate::findings::Findings;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The running watches. Each publishes the latest revision that it has seen.
pub(crate) struct Watches {
    seen: Vec<(&'static str, watch::Receiver<u64>)>,
    _tasks: JoinSet<()>,
}

impl Watches {
    /// Starts both watches on the keys with `prefix`. No such key may exist yet.
    pub(crate) async fn start(
        client: Client,
        http: HttpClient,
        prefix: &'static str,
        findings: Arc<Findings>,
    ) -> Result<Watches, BoxError> {
        let mut tasks = JoinSet::new();
        let mut changes = client.watch(prefix, None).await?;
        let (mut order, rust) = ChangeOrder::new("the Rust client's watch", findings.clone());
        tasks.spawn(async move {
            loop {
                match changes.next().await {
                    Some(Ok(change)) if order.follows(&change) => {}
                    Some(Err(error)) => return order.findings.add(format!("the Rust client's watch ended: {error}")),
                    _ => return,
                }
            }
        });
        let request = WatchRequest { prefix: prefix.into(), from: None, timeout: TIMEOUT };
        let mut changes = http.watch(request).await?;
        let (mut order, over_http) = ChangeOrder::new("the watch over HTTP", findings);
        tasks.spawn(async move {
            loop {
                match changes.next().await {
                    Ok(change) if order.follows(&change) => {}
                    Ok(_) => return,
                    Err(error @ HttpError::Compacted { .. }) => {
                        return order.findings.add(format!("the watch over HTTP ended: {error}"));
                    }
                    // No node could be reached in time. The watch resumes.
                    Err(_) => {}
                }
            }
        });
        Ok(Watches { seen: vec![("the Rust client's watch", rust), ("the watch over HTTP", over_http)], _tasks: tasks })
    }

    /// Waits until all watches have seen this revision. Returns a message for each watch that has not seen it in time.
    pub(crate) async fn missing(&mut self, revision: u64, limit: Duration) -> Vec<String> {
        let deadline = tokio::time::Instant::now() + limit;
        let mut missing = Vec::new();
        for (name, seen) in &mut self.seen {
            let has_arrived =
                matches!(tokio::time::timeout_at(deadline, seen.wait_for(|seen| *seen >= revision)).await, Ok(Ok(_)));
            if !has_arrived {
                missing.push(format!("{name} is at revision {}, and not at {revision}", *seen.borrow()));
            }
        }
        missing
    }
}

/// Checks that a watch delivers the changes of each key in order and without gaps.
struct ChangeOrder {
    name: &'static str,
    /// The creation revision and the version of each key.
    keys: HashMap<Bytes, (u64, u64)>,
    seen: watch::Sender<u64>,
    findings: Arc<Findings>,
}

impl ChangeOrder {
    fn new(name: &'static str, findings: Arc<Findings>) -> (ChangeOrder, watch::Receiver<u64>) {
        let (seen, receiver) = watch::channel(0);
        (ChangeOrder { name, keys: HashMap::new(), seen, findings }, receiver)
    }

    /// Returns whether `change` is the next change of its key. If it is not, records a finding, and the caller should
    /// stop the watch.
    fn follows(&mut self, change: &Change) -> bool {
        let (revision, last) = (change.revision, *self.seen.borrow());
        let before = self.keys.get(&change.key.0).copied();
        let found = change.item.as_ref().map(|item| (item.create_revision, item.version));
        let is_next = match (before, found) {
            (Some(_), None) => true,
            (Some((created, version)), Some(found)) => found == (created, version + 1),
            (None, Some(found)) => found == (revision, 1),
            (None, None) => false,
        };
        if !is_next || revision < last {
            let key = String::from_utf8_lossy(&change.key);
            self.findings.add(format!(
                "{} has a gap: at revision {revision}, after {last}, {key} has creation revision and version {found:?} after {before:?}",
                self.name
            ));
            return false;
        }
        match found {
            Some(found) => self.keys.insert(change.key.0.clone(), found),
            None => self.keys.remove(&change.key.0),
        };
        self.seen.send_replace(revision);
        true
    }
}

#[cfg(test)]
mod tests {
    use kv_client::Item;

    use super::*;

    fn change(revision: u64, item: Option<(u64, u64)>) -> Change {
        let item = item.map(|(create_revision, version)| Item {
            value: "v".into(),
            version,
            create_revision,
            mod_revision: revision,
            session: None,
        });
        Change { revision, key: "k".into(), item }
    }

    #[test]
    fn a_missing_repeated_or_reordered_change_is_found() {
        let all = [
            change(3, Some((3, 1))),
            change(5, Some((3, 2))),
            change(6, None),
            change(8, Some((8, 1))),
            change(9, None),
        ];
        let is_complete = |changes: &[&Change]| {
            let (mut order, _seen) = ChangeOrder::new("a watch", Arc::new(Findings::new()));
            changes.iter().all(|change| order.follows(change))
        };
        assert!(is_complete(&all.iter().collect::<Vec<_>>()));
        for index in 0..all.len() - 1 {
            let mut changes: Vec<&Change> = all.iter().collect();
            changes.remove(index);
            // A deletion has no version, so it does not show that the write before it is missing.
            assert_eq!(is_complete(&changes), index == 1, "without change {index}");
            changes.insert(index + 1, &all[index]);
            assert!(!is_complete(&changes), "change {index} is late");
            changes.insert(index, &all[index]);
            assert!(!is_complete(&changes), "change {index} comes twice");
        }
    }
}
