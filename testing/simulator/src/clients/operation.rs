//! A client's operation: its form in the history, and the command for the state machine.

use std::collections::BTreeMap;

use consensus_api::Data;
use consensus_api::random::SeededRandom;
use kv_machine::{Command, Expect, Item, Reply};
use linearizability::{Action, Outcome};

use super::Workload;

#[derive(Clone, Debug)]
pub(super) struct ClientOp {
    pub(super) action: Action,
    expect: Expect,
}

impl ClientOp {
    pub(super) fn get(key: u64) -> ClientOp {
        ClientOp { action: Action::Get { key: format!("k{key}"), value: None }, expect: Expect::Any }
    }

    pub(super) fn draw(
        workload: &Workload,
        random: &mut SeededRandom,
        seen: &BTreeMap<String, Option<Item>>,
        written: &mut u64,
    ) -> ClientOp {
        let get = ClientOp::get(random.below(workload.keys));
        if random.below(100) < workload.reads_percent {
            return get;
        }
        *written += 1;
        let (key, value) = (get.action.key().to_owned(), format!("{written}."));
        let padded = |random: &mut SeededRandom| {
            format!("{value}{}", "x".repeat(random.below(workload.value_bytes_max.max(1)) as usize))
        };
        let (action, expect) = match random.below(20) {
            0 if workload.deletes => (Action::Delete { key }, Expect::Any),
            0..=3 => (Action::Put { key, value: padded(random) }, Expect::Any),
            // A compare-and-swap from the value that the client last read.
            4..=8 => match seen.get(&key) {
                Some(found) => {
                    (Action::Cas { key, from: text(found), to: padded(random) }, expectation(found, workload))
                }
                None => return get,
            },
            // Appended values stay short, since they add up.
            _ => (Action::Append { key, value }, Expect::Any),
        };
        ClientOp { action, expect }
    }

    pub(super) fn written(&self) -> Option<&str> {
        match &self.action {
            Action::Put { value, .. } | Action::Append { value, .. } | Action::Cas { to: value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns the command for the state machine, or `None` for a read.
    pub(super) fn command(&self) -> Option<Command> {
        let data = |text: &str| Data::from(text.as_bytes().to_vec());
        let (key, expect) = (data(self.action.key()), self.expect);
        match &self.action {
            Action::Get { .. } | Action::CasRefused { .. } => None,
            Action::Put { value, .. } | Action::Cas { to: value, .. } => {
                Some(Command::Put { key, value: data(value), expect })
            }
            Action::Append { value, .. } => Some(Command::Append { key, suffix: data(value), expect }),
            Action::Delete { .. } => Some(Command::Delete { key, expect }),
        }
    }

    /// Returns the outcome that a reply implies, or `None` if the reply does not fit the operation.
    pub(super) fn outcome(&self, reply: &Reply) -> Option<Outcome> {
        match (&self.action, reply, self.expect) {
            (Action::Delete { .. }, Reply::Deleted { .. }, _) => Some(Outcome::Ok),
            (Action::Delete { .. }, ..) => None,
            (_, Reply::Written { version, .. }, Expect::Version(expected)) if *version != expected + 1 => None,
            (_, Reply::Written { .. }, _) => Some(Outcome::Ok),
            (_, Reply::Mismatch { version, .. }, Expect::Version(expected)) if *version != expected => {
                Some(Outcome::Fail)
            }
            (_, Reply::Mismatch { mod_revision, .. }, Expect::ModRevision(expected)) if *mod_revision != expected => {
                Some(Outcome::Fail)
            }
            _ => None,
        }
    }
}

/// The condition for a compare-and-swap. A version repeats if the key is deleted and created again, so workloads with
/// deletes compare the revision.
fn expectation(found: &Option<Item>, workload: &Workload) -> Expect {
    match found {
        None => Expect::Version(0),
        Some(item) if workload.deletes => Expect::ModRevision(item.mod_revision),
        Some(item) => Expect::Version(item.version),
    }
}

pub(super) fn text(found: &Option<Item>) -> Option<String> {
    found.as_ref().map(|item| String::from_utf8_lossy(&item.value.0).into_owned())
}
