//! The server and a client over a real socket, with a log in memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use consensus_api::{Member, Membership, NodeId, Rejection, RequestError, StoreId};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use kv_api::protocol::Consistency;
use kv_api::wire::{ServerHello, hello};
use kv_client::{Client, ClientError, KeyRange, Operation, TlsFiles, Txn};
use kv_core::certificates::Certificates;
use kv_core::listener::{Listener, ListenerConfig};
use kv_core::testing::{FakeLog, Outcome};
use runtime::task::JoinHandle;
use tempfile::TempDir;
use tokio::sync::oneshot;
use transport_quic::dev_certs;

use crate::native;

/// The time limit for every step.
const PATIENCE: Duration = Duration::from_secs(20);

/// The files for connections. One address may have three eighths as many clients.
const FILES: usize = 128;
const CLIENTS_MAX: usize = FILES * 3 / 8;

/// A node with a client server.
struct Served {
    certificates: TempDir,
    log: Arc<FakeLog>,
    listener: Arc<Listener>,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

impl Served {
    async fn start() -> Served {
        Served::with_quota(None).await
    }

    async fn with_quota(quota_bytes: Option<u64>) -> Served {
        let certificates = TempDir::new().unwrap();
        let tls = dev_certs::node_tls(NodeId(1), Some(certificates.path())).unwrap();
        let config =
            ListenerConfig { address: "127.0.0.1:0".parse().unwrap(), files_max: FILES, per_address_max: None };
        let listener = Arc::new(Listener::bind_native(config, Certificates::new(tls).unwrap()).await.unwrap());
        let member = Member { address: "127.0.0.1:1".into(), store: StoreId(7), priority: 0 };
        let log = FakeLog::new(Membership::of_voters([(NodeId(1), member)]));
        let service = log.service_with(|parts| parts.settings.quota_bytes = quota_bytes);
        let (stop, stopped) = oneshot::channel();
        let server = native::spawn(
            listener.clone(),
            service,
            runtime::task::Handle::current(),
            Box::pin(async { drop(stopped.await) }),
        );
        Served { certificates, log, listener, stop, server }
    }

    async fn client(&self, timeout: Duration) -> Client {
        let builder = Client::builder().endpoints([self.listener.local_addr().to_string()]).request_timeout(timeout);
        builder.tls(TlsFiles::in_dir(self.certificates.path())).connect().await.unwrap()
    }
}

#[tokio::test]
async fn writes_that_wait_for_the_log_share_batches() {
    let served = Served::start().await;
    let client = served.client(PATIENCE).await;
    client.put("first", "").await.unwrap();
    served.log.batches.lock().clear();
    let closed = served.log.gate.lock().await;
    let puts: Vec<_> = (0..200)
        .map(|number| {
            let client = client.clone();
            tokio::spawn(async move { client.put(format!("k{number:03}"), "v").await })
        })
        .collect();
    // The first batches are in progress, and the other writes gather behind them.
    tokio::task::yield_now().await;
    drop(closed);
    for put in puts {
        put.await.unwrap().unwrap();
    }
    let batches = served.log.batches.lock().clone();
    assert_eq!(batches.iter().sum::<usize>(), 200);
    assert!(batches.len() < 100, "{batches:?}");
    let mut scan = client.scan(KeyRange::prefix("k"));
    let mut count = 0;
    while let Some(item) = scan.next().await {
        item.unwrap();
        count += 1;
    }
    assert_eq!(count, 200);
}

#[tokio::test]
async fn the_writes_and_reads_of_separate_clients_share_entries_and_barriers() {
    let served = Served::start().await;
    let clients = join_all((0..CLIENTS_MAX).map(|_| served.client(PATIENCE))).await;
    try_join_all(clients.iter().map(|client| client.put("k", ""))).await.unwrap();
    served.log.batches.lock().clear();
    // While the port's threads wait here, the requests of all clients arrive.
    let stall = async |request: &dyn Fn(Client) -> BoxFuture<'static, ()>| {
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        let (stalled, is_stalled) = oneshot::channel();
        served.listener.runtime().spawn(async move { (stalled.send(()), resumed.recv()) });
        is_stalled.await.unwrap();
        let mut requests = join_all(clients.iter().cloned().map(request));
        assert!((&mut requests).now_or_never().is_none());
        // Let the drivers and the writers of the clients run.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        drop(resume);
        requests.await;
    };
    let closed = served.log.gate.lock().await;
    let opening = async {
        while served.log.batches.lock().iter().sum::<usize>() < CLIENTS_MAX {
            tokio::task::yield_now().await;
        }
        drop(closed);
    };
    let append = |client: Client| async move { client.append("k", "v").await.map(drop).unwrap() }.boxed();
    tokio::join!(stall(&append), opening);
    let batches = served.log.batches.lock().clone();
    assert!(batches.len() < CLIENTS_MAX / 2, "{batches:?}");
    *served.log.barrier_delay.lock() = Duration::from_millis(50);
    let before = served.log.barriers.load(Ordering::Relaxed);
    stall(&|client| {
        async move { assert_eq!(client.get("k").await.unwrap().unwrap().value.len(), CLIENTS_MAX) }.boxed()
    })
    .await;
    assert!(served.log.barriers.load(Ordering::Relaxed) - before < (CLIENTS_MAX / 2) as _);
}

#[tokio::test]
async fn a_client_beyond_the_limit_is_told_why_and_evicts_nobody() {
    let served = Served::start().await;
    let mut clients = join_all((0..CLIENTS_MAX).map(|_| served.client(PATIENCE))).await;
    let builder = Client::builder().endpoints([served.listener.local_addr().to_string()]);
    let builder = builder.tls(TlsFiles::in_dir(served.certificates.path())).request_timeout(Duration::from_secs(2));
    let error = builder.connect().await.unwrap_err().to_string();
    assert!(error.contains("too many clients are connected"), "{error}");
    try_join_all(clients.iter().map(|client| client.get("k"))).await.unwrap();
    clients.pop();
    served.client(PATIENCE).await;
}

#[tokio::test]
async fn a_client_of_another_protocol_is_told_to_upgrade() {
    let (mut client, mut node) = tokio::io::duplex(1 << 10);
    let reading = async move {
        let mut response = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut client, &mut response).await.unwrap();
        hello::decode(&response[hello::PREFIX_BYTES..]).unwrap()
    };
    let ((), response) = tokio::join!(native::hello::refuse_other_protocol([127, 0, 0, 1].into(), &mut node), reading);
    assert!(matches!(response, ServerHello::Rejected(reason) if reason.to_string().contains("0.2 or later")));
}

#[tokio::test]
async fn the_watches_of_one_client_leave_connections_for_other_clients() {
    let served = Served::start().await;
    let client = served.client(Duration::from_secs(4)).await;
    let watches = join_all((0..CLIENTS_MAX).map(|_| client.watch("k", None))).await;
    assert!(watches.iter().all(Result::is_ok));
    served.client(PATIENCE).await.get("k").await.unwrap();
}

#[tokio::test]
async fn each_get_of_a_group_with_several_parts_receives_its_own_value() {
    let served = Served::start().await;
    let client = served.client(PATIENCE).await;
    let keys = Vec::from_iter((0..500).map(|number| format!("k{number}")));
    try_join_all(keys.iter().map(|key| client.put(key.clone(), key.clone()))).await.unwrap();
    let items = try_join_all(keys.iter().map(|key| client.get(key.clone()))).await.unwrap();
    for (key, item) in keys.iter().zip(items) {
        assert_eq!(item.unwrap().value.0, key.as_str());
    }
}

#[tokio::test]
async fn a_write_that_was_applied_without_a_response_is_not_applied_again() {
    let served = Served::start().await;
    let client = served.client(PATIENCE).await;
    client.put("k", "").await.unwrap();
    let rejected = Outcome::Error(RequestError::Rejected(Rejection::NoLeader));
    served.log.outcomes.lock().extend([Outcome::AppliedUnknown, rejected, Outcome::AppliedUnknown]);
    let appended = client.append("k", "once").await.unwrap();
    assert_eq!(appended.version, 2);
    assert_eq!(client.get("k").await.unwrap().unwrap().value.0, "once");
}

#[tokio::test]
async fn the_retry_of_a_write_that_has_reached_the_quota_gets_its_reply() {
    let served = Served::with_quota(Some(100)).await;
    let client = served.client(PATIENCE).await;
    client.put("k", "").await.unwrap();
    served.log.outcomes.lock().push_back(Outcome::AppliedUnknown);
    // The key counts as 65 bytes.
    assert_eq!(client.append("k", "v".repeat(35)).await.unwrap().version, 2);
    assert!(matches!(client.append("k", "v").await, Err(ClientError::NoSpace { .. })));
}

#[tokio::test]
async fn a_stopping_node_completes_writes_in_progress() {
    let served = Served::start().await;
    let client = served.client(Duration::from_secs(2)).await;
    client.put("k", "").await.unwrap();
    let closed = served.log.gate.lock().await;
    let under_way = {
        let client = client.clone();
        tokio::spawn(async move { client.append("k", "1").await })
    };
    while served.log.batches.lock().len() < 3 {
        tokio::task::yield_now().await;
    }
    served.stop.send(()).unwrap();
    drop(closed);
    assert_eq!(under_way.await.unwrap().unwrap().version, 2, "it was applied");
    served.server.await.unwrap();
    let error = client.append("k", "2").await.unwrap_err();
    assert!(matches!(error, ClientError::NotApplied { .. } | ClientError::Unknown { .. }), "{error}");
}

#[tokio::test]
async fn a_transaction_larger_than_a_frame_can_be_watched() {
    let served = Served::start().await;
    let client = served.client(PATIENCE).await;
    // The watch delivers the first write after its start.
    let mut watch = client.watch("", None).await.unwrap();
    for half in ["a", "b"] {
        let txn = (0..5).fold(Txn::new(), |txn, number| {
            txn.then(Operation::append(format!("{half}/{number}"), vec![b'v'; 1 << 20]))
        });
        client.txn(txn).await.unwrap();
    }
    let txn = ["a", "b"].into_iter().flat_map(|half| (0..5).map(move |number| format!("{half}/{number}")));
    client.txn(txn.fold(Txn::new(), |txn, key| txn.then(Operation::append(key, "")))).await.unwrap();
    let mut revisions = Vec::new();
    for _ in 0..20 {
        let change = runtime::time::timeout(PATIENCE, watch.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(change.item.unwrap().value.0.len(), 1 << 20);
        revisions.push(change.revision);
    }
    assert_eq!(revisions, [vec![1; 5], vec![2; 5], vec![3; 10]].concat());
    let long = client.watch(vec![b'k'; 4098], None).await.unwrap_err();
    assert!(matches!(long, ClientError::TooLarge { .. }), "{long}");
}

#[tokio::test]
async fn a_stale_get_does_not_wait_behind_read_barriers() {
    let served = Served::start().await;
    let client = served.client(10 * PATIENCE).await;
    client.put("k", "v").await.unwrap();
    *served.log.barrier_delay.lock() = 10 * PATIENCE;
    for _ in 0..4 {
        let (client, before) = (client.clone(), served.log.barriers.load(Ordering::Relaxed));
        tokio::spawn(async move { client.get("k").await });
        while served.log.barriers.load(Ordering::Relaxed) == before {
            tokio::task::yield_now().await;
        }
    }
    let stale = runtime::time::timeout(PATIENCE, client.get_as("k", Consistency::Stale)).await;
    assert_eq!(stale.unwrap().unwrap().unwrap().value.0, "v");
}

#[tokio::test]
async fn a_certificate_that_belongs_to_no_user_loses_its_connection_and_gets_no_other() {
    let served = Served::start().await;
    let client = served.client(PATIENCE).await;
    let mut watch = client.watch("k", None).await.unwrap();
    served.log.change_users(&kv_machine::AuthChange::SetEnabled(true));
    let ended = runtime::time::timeout(PATIENCE, watch.next()).await.unwrap().unwrap();
    assert!(matches!(ended, Err(ClientError::Denied { .. })));
    assert!(matches!(client.get("k").await, Err(ClientError::Denied { .. })));
    let again = Client::builder().endpoints([served.listener.local_addr().to_string()]).request_timeout(PATIENCE);
    let again = again.tls(TlsFiles::in_dir(served.certificates.path())).connect().await;
    assert!(matches!(again, Err(ClientError::Denied { .. })));
}
