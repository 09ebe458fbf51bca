//! A history of gRPC calls, while nodes are killed or paused and links are cut.
//!
//! Only the code `Unknown` and a broken connection leave the outcome of a write open. After any other error the write
//! must never appear, because etcd's clients may send it again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use consensus_api::SeededRandom;
use etcd_proto::RangeResponse;
use etcd_proto::kv_client::KvClient;
use etcd_proto::response_op::Response;
use kv_client::{Change, Client};
use linearizability::{Action, Operation, Outcome};
use local_cluster::etcd::{Channel, compare_and_swap, delete_request, put_request, range_request};
use local_cluster::{Failure, FailureKind};
use tokio::sync::watch;
use tonic::Status;

use super::Endpoint;
use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT};
use crate::history_clients::{HistoryClients, Shared, check_history};
use crate::linearizable::inject_fault;
use crate::links::add_relay;

const CLIENTS: u64 = 12;
const FAULTS: u64 = 12;
const OPERATIONS_BETWEEN_FAULTS: usize = 150;
/// An empty store has revision 1.
const FIRST_REVISION: u64 = 2;

/// A key with its new value; `None` deletes it.
type Write = (String, Option<String>);
/// The writes that have changed a key according to their replies, by revision.
type Acknowledged = BTreeMap<u64, Write>;

fn write_of(action: &Action) -> Option<Write> {
    match action {
        Action::Put { key, value } | Action::Cas { key, to: value, .. } => Some((key.clone(), Some(value.clone()))),
        Action::Delete { key } => Some((key.clone(), None)),
        _ => None,
    }
}

fn value_of(range: &RangeResponse) -> Option<String> {
    range.kvs.first().map(|item| text(&item.value))
}

fn text(value: &[u8]) -> String {
    String::from_utf8(value.to_vec()).unwrap()
}

/// Completes the action with the value that it reads. Returns the revision of its change, if it makes one.
async fn execute(client: &mut KvClient<Channel>, action: &mut Action) -> Result<Option<u64>, Status> {
    let (has_changed, header) = match action.clone() {
        Action::Get { key, .. } => {
            let reply = client.range(range_request(&key)).await?.into_inner();
            *action = Action::Get { key, value: value_of(&reply) };
            (false, reply.header)
        }
        Action::Put { key, value } => (true, client.put(put_request(&key, &value)).await?.into_inner().header),
        Action::Delete { key } => {
            let reply = client.delete_range(delete_request(&key)).await?.into_inner();
            (reply.deleted > 0, reply.header)
        }
        Action::Cas { key, from, to } => {
            let reply = client.txn(compare_and_swap(&key, from.clone(), &to)).await?.into_inner();
            if let Some(Response::ResponseRange(range)) = &reply.responses[0].response {
                *action = match value_of(range) {
                    Some(found) => Action::CasRefused { key, from, to, found },
                    None => {
                        assert!(from.is_some(), "the comparison of an absent key with version 0 has failed");
                        Action::Get { key, value: None }
                    }
                };
            }
            (reply.succeeded, reply.header)
        }
        other => unreachable!("{other:?}"),
    };
    Ok(has_changed.then(|| header.unwrap().revision.cast_unsigned()))
}

/// Sends random calls to one node, and notes the revisions of their changes. `pid` is the process id of that node.
async fn run_client(
    number: u64,
    node: Endpoint,
    mut pid: watch::Receiver<u32>,
    shared: Arc<Shared>,
    acknowledged: Arc<Mutex<Acknowledged>>,
) {
    let mut client = node.grpc(KvClient::with_origin);
    let mut random = SeededRandom::new(number);
    let mut last_read = None;
    while let Some((key, value)) = shared.next_input(&mut random).await {
        let mut action = match (random.below(10), last_read.take()) {
            (0..=5, Some((key, from))) => Action::Cas { key, from, to: value },
            (0..=5, None) => Action::Get { key, value: None },
            (6..=8, _) => Action::Put { key, value },
            _ => Action::Delete { key },
        };
        let call = shared.workload.recorder.now();
        pid.mark_unchanged();
        let result = tokio::select! {
            biased;
            result = tokio::time::timeout(TIMEOUT, execute(&mut client, &mut action)) => result.expect("a call ends"),
            // The client library may never end a call that begins just as its connection breaks.
            Ok(()) = pid.changed() => {
                client = node.grpc(KvClient::with_origin);
                Err(Status::unknown("the node was killed"))
            }
        };
        let outcome = match (result.map_err(Failure::from), &action) {
            (Err(_), Action::Get { .. }) | (_, Action::CasRefused { .. }) => Outcome::Fail,
            (Err(failure), _) if failure.kind == FailureKind::Unknown => Outcome::Unknown,
            (Err(_), _) => Outcome::Fail,
            (Ok(_), Action::Get { key, value }) => {
                last_read = Some((key.clone(), value.clone()));
                Outcome::Ok
            }
            (Ok(Some(revision)), _) => {
                let other = acknowledged.lock().unwrap().insert(revision, write_of(&action).unwrap());
                assert_eq!(other, None, "{action:?} has the revision of another write");
                Outcome::Ok
            }
            (Ok(None), _) => Outcome::Ok,
        };
        shared.workload.recorder.record(number, action, call, outcome);
    }
}

/// Every change so far; asserts that each revision has one.
async fn all_changes(client: &Client) -> Vec<Change> {
    let end = client.put("end", "").await.unwrap().revision;
    let mut watch = client.watch("", Some(FIRST_REVISION)).await.unwrap();
    let mut changes = Vec::new();
    for revision in FIRST_REVISION..end {
        let change = watch.next().await.unwrap().unwrap();
        assert_eq!(change.revision, revision);
        changes.push(change);
    }
    changes
}

/// Each change needs a call of its own: the one that was acknowledged with its revision, or an indefinite one.
fn assert_applied_once(history: &[Operation], mut acknowledged: Acknowledged, changes: &[Change]) {
    let indefinite = history.iter().filter(|operation| operation.outcome == Outcome::Unknown);
    let mut indefinite: Vec<Write> = indefinite.filter_map(|operation| write_of(&operation.action)).collect();
    let mut versions = BTreeMap::new();
    for change in changes {
        let write = (text(&change.key.0), change.item.as_ref().map(|item| text(&item.value.0)));
        if let Some(expected) = acknowledged.remove(&change.revision) {
            assert_eq!(write, expected, "at revision {}", change.revision);
        } else {
            let call = indefinite.iter().position(|other| *other == write);
            indefinite.swap_remove(call.unwrap_or_else(|| panic!("applied twice, or despite an error: {change:?}")));
        }
        let version = change.item.as_ref().map_or(0, |item| item.version);
        let previous = versions.insert(write.0, version).unwrap_or(0);
        assert!(change.item.is_none() || version == previous + 1, "{change:?} follows version {previous}");
    }
    assert!(acknowledged.is_empty(), "lost writes: {acknowledged:?}");
}

async fn a_history_under_faults_is_linearizable_and_has_no_write_twice(engine: &'static str) {
    // Some requests outlast an election, and some time out.
    let mut cluster = Cluster::new(engine, 3, &[&QUICK_ELECTIONS[..], &["--request-timeout-ms", "600"]].concat());
    cluster.enable_etcd();
    add_relay(&mut cluster).await;
    cluster.start_all().await;
    cluster.wait_for_etcd().await;
    let acknowledged = Arc::new(Mutex::new(Acknowledged::new()));
    let pids = BTreeMap::from([1, 2, 3].map(|id| (id, watch::Sender::new(cluster.pid(id)))));
    let clients = HistoryClients::spawn(CLIENTS, |number, shared| {
        let id = 1 + number % 3;
        run_client(number, cluster.etcd(id), pids[&id].subscribe(), shared, acknowledged.clone())
    });
    let seed = u64::from(std::process::id());
    let mut random = SeededRandom::new(seed);
    for number in 0..FAULTS {
        clients.progress(OPERATIONS_BETWEEN_FAULTS).await;
        inject_fault(&mut cluster, number, &mut random).await;
        for (id, pid) in &pids {
            pid.send_if_modified(|pid| std::mem::replace(pid, cluster.pid(*id)) != *pid);
        }
        clients.all_succeed().await;
    }
    let history = clients.finish(&cluster, &[1, 2, 3]).await;
    check_history(&format!("etcd-{engine}-{seed}"), &history);
    let changes = all_changes(&cluster.client(&[1, 2, 3]).await).await;
    assert!(changes.len() > OPERATIONS_BETWEEN_FAULTS, "only {} writes were applied", changes.len());
    assert_applied_once(&history, std::mem::take(&mut acknowledged.lock().unwrap()), &changes);
    cluster.assert_same_tables().await;
}

tests!(each_engine: [a_history_under_faults_is_linearizable_and_has_no_write_twice]);
