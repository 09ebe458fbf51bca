//! etcd-client across a leader failure. `process/etcd/clients.rs` describes the arguments and the protocol.
//!
//! The crate repeats no failed call, so each client has one endpoint, and the program resumes its watch by itself.

use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, GetOptions, LeaderKey, LeaseTimeToLiveOptions, LockOptions,
    ProclaimOptions, PutOptions, ResignOptions, Txn, TxnOp, WatchOptions, WatchStream,
};

const TTL_S: i64 = 600;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let connect = async |n| Client::connect([std::env::args().nth(n).unwrap()], None).await.unwrap();
    let (mut leader, mut client, mut other) = (connect(1).await, connect(2).await, connect(3).await);
    let id = leader.status().await.unwrap().header().unwrap().member_id();
    assert!(client.member_list().await.unwrap().members().iter().any(|member| member.id() == id));

    let first = leader.put("k/a", "1", None).await.unwrap().header().unwrap().revision();
    let mut watch = watch_from(&mut leader, first).await;
    assert!(swap(&mut leader).await);
    let lease = leader.lease_grant(TTL_S, None).await.unwrap().id();
    leader.put("k/b", "3", Some(PutOptions::new().with_lease(lease))).await.unwrap();
    assert_events(&mut watch, &["Put k/a=1", "Put k/a=2", "Put k/b=3"]).await;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await.unwrap();

    let elected = leader.campaign("primary", "one", lease).await.unwrap().take_leader().unwrap();
    let lock = leader.lock("mutex", Some(LockOptions::new().with_lease(lease))).await.unwrap();
    let other_lease = other.lease_grant(TTL_S, None).await.unwrap().id();
    let waiter = tokio::spawn(async move {
        other.lock("mutex", Some(LockOptions::new().with_lease(other_lease))).await.unwrap();
        other.campaign("primary", "three", other_lease).await.unwrap();
    });
    while client.get("mutex/", Some(GetOptions::new().with_prefix())).await.unwrap().count() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    println!("kill the leader");
    tokio::task::spawn_blocking(|| std::io::stdin().lines().next().unwrap().unwrap()).await.unwrap();

    assert!(watch.message().await.is_err());
    assert!(!swap(&mut client).await);
    keeper.keep_alive().await.unwrap();
    assert_eq!(renewals.message().await.unwrap().unwrap().ttl(), TTL_S);
    let candidates = client.get("primary/", Some(GetOptions::new().with_prefix())).await.unwrap();
    assert_eq!(candidates.count(), 1, "the waiter does not have the lock yet");
    client.unlock(lock.key()).await.unwrap();
    proclaim_and_resign(&mut client, elected).await;
    waiter.await.unwrap();
    delete_all(&mut client, lease).await;
    assert_events(&mut watch_from(&mut client, first + 3).await, &["Delete k/b=", "Delete k/a="]).await;
    compact(&mut client, first).await;
}

async fn swap(client: &mut Client) -> bool {
    let txn = Txn::new().when([Compare::value("k/a", CompareOp::Equal, "1")]).and_then([TxnOp::put("k/a", "2", None)]);
    client.txn(txn).await.unwrap().succeeded()
}

async fn watch_from(client: &mut Client, revision: i64) -> WatchStream {
    let options = WatchOptions::new().with_prefix().with_start_revision(revision);
    let mut watch = client.watch("k/", Some(options)).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().created());
    watch
}

async fn assert_events(watch: &mut WatchStream, expected: &[&str]) {
    let mut found = Vec::new();
    while found.len() < expected.len() {
        for event in watch.message().await.unwrap().unwrap().events() {
            let item = event.kv().unwrap();
            found.push(format!("{:?} {}={}", event.event_type(), item.key_str().unwrap(), item.value_str().unwrap()));
        }
    }
    assert_eq!(found, expected);
}

async fn proclaim_and_resign(client: &mut Client, elected: LeaderKey) {
    let mut observer = client.observe("primary").await.unwrap();
    let mut observed = async || observer.message().await.unwrap().unwrap().take_kv().unwrap();
    assert_eq!(observed().await.value(), b"one");
    client.proclaim("two", Some(ProclaimOptions::new().with_leader(elected.clone()))).await.unwrap();
    assert_eq!(observed().await.value(), b"two");
    client.resign(Some(ResignOptions::new().with_leader(elected))).await.unwrap();
    assert_eq!(observed().await.value(), b"three");
    assert_eq!(client.leader("primary").await.unwrap().kv().unwrap().value(), b"three");
}

async fn delete_all(client: &mut Client, lease: i64) {
    let found = client.lease_time_to_live(lease, Some(LeaseTimeToLiveOptions::new().with_keys())).await.unwrap();
    assert_eq!(found.keys(), [b"k/b"]);
    client.lease_revoke(lease).await.unwrap();
    assert_eq!(client.leases().await.unwrap().leases().len(), 1);
    let deleted = client.delete("k/", Some(DeleteOptions::new().with_prefix().with_prev_key())).await.unwrap();
    assert_eq!((deleted.deleted(), deleted.prev_kvs()[0].version()), (1, 2));
}

async fn compact(client: &mut Client, first: i64) {
    let at_first = || Some(GetOptions::new().with_revision(first));
    assert_eq!(client.get("k/a", at_first()).await.unwrap().kvs()[0].value(), b"1");
    client.compact(first + 1, None).await.unwrap();
    assert!(client.get("k/a", at_first()).await.unwrap_err().to_string().contains("has been compacted"));
    let canceled = watch_from(client, first).await.message().await.unwrap().unwrap();
    assert_eq!((canceled.canceled(), canceled.compact_revision()), (true, first + 1));
}
