//! A client's operation: its form in the history, and the command for the state machine.

use std::collections::BTreeMap;

use consensus_api::{Data, SeededRandom};
use kv_machine::mvcc::{self, Compare, DeleteRange, Op, Put, Target, Txn};
use kv_machine::{Command, Expect, Item, KeyRange, Relation, Reply};
use linearizability::{Action, Outcome};

use super::Workload;
use crate::world::Api;

#[derive(Clone, Debug)]
pub(super) struct ClientOp {
    pub(super) action: Action,
    expect: Expect,
    pub(super) api: Api,
}

impl ClientOp {
    pub(super) fn get(key: u64) -> ClientOp {
        ClientOp { action: Action::Get { key: format!("k{key}"), value: None }, expect: Expect::Any, api: Api::Native }
    }

    pub(super) fn draw(
        workload: &Workload,
        random: &mut SeededRandom,
        seen: &BTreeMap<String, Option<Item>>,
        written: &mut u64,
    ) -> ClientOp {
        let op = ClientOp::draw_native(workload, random, seen, written);
        // The multi-version API has no append.
        let may_use_mvcc = workload.mvcc_percent > 0 && !matches!(op.action, Action::Append { .. });
        if may_use_mvcc && random.below(100) < workload.mvcc_percent { ClientOp { api: Api::Mvcc, ..op } } else { op }
    }

    fn draw_native(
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
        ClientOp { action, expect, api: Api::Native }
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
            Action::Put { value, .. } | Action::Cas { to: value, .. } if self.api == Api::Mvcc => {
                Some(mvcc::Command::Op(mvcc_put(key, data(value), expect)).into())
            }
            Action::Delete { .. } if self.api == Api::Mvcc => {
                let delete = DeleteRange { keys: KeyRange::key(key), returns_previous: false };
                Some(mvcc::Command::Op(Op::DeleteRange(delete)).into())
            }
            Action::Put { value, .. } | Action::Cas { to: value, .. } => {
                Some(Command::Put { key, value: data(value), expect })
            }
            Action::Append { value, .. } => Some(Command::Append { key, suffix: data(value), expect }),
            Action::Delete { .. } => Some(Command::Delete { key, expect }),
        }
    }

    /// Returns the outcome that a reply implies, or `None` if the reply does not fit the operation.
    pub(super) fn outcome(&self, reply: &Reply) -> Option<Outcome> {
        match self.api {
            Api::Native => self.native_outcome(reply),
            Api::Mvcc => self.mvcc_outcome(reply),
        }
    }

    fn mvcc_outcome(&self, reply: &Reply) -> Option<Outcome> {
        let Reply::Mvcc(reply) = reply else { return None };
        match (&self.action, &(**reply).as_ref().ok()?.outcome) {
            (Action::Put { .. }, mvcc::Outcome::Put { .. })
            | (Action::Delete { .. }, mvcc::Outcome::DeleteRange { .. })
            | (Action::Cas { .. }, mvcc::Outcome::Txn { succeeded: true, .. }) => Some(Outcome::Ok),
            (Action::Cas { .. }, mvcc::Outcome::Txn { succeeded: false, .. }) => Some(Outcome::Fail),
            _ => None,
        }
    }

    fn native_outcome(&self, reply: &Reply) -> Option<Outcome> {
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

/// Returns a multi-version put, within a transaction if the put has a condition.
fn mvcc_put(key: Data, value: Data, expect: Expect) -> Op {
    let put = Op::Put(Put { key: key.clone(), value: Some(value), ..Put::default() });
    let target = match expect {
        Expect::Any => return put,
        Expect::Version(version) => Target::Version(version.cast_signed()),
        Expect::ModRevision(revision) => Target::ModRevision(revision.cast_signed()),
    };
    let compare = Compare { keys: KeyRange::key(key), target, relation: Relation::Equal };
    Op::Txn(Txn { compare: vec![compare], then: vec![put], otherwise: Vec::new() })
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
