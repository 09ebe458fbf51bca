//! Sessions while a node is paused.

use std::time::Duration;

use kv_client::protocol::ErrorCode;
use kv_client::{HttpClient, HttpError, HttpSession, ReadOptions};
use tokio::task::JoinSet;

use crate::harness::{Cluster, TIMEOUT, wait_for};

const TTL: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(10);

/// Renews the session until it has ended.
async fn keep_alive(session: HttpSession) -> HttpError {
    loop {
        match session.keep_alive(TIMEOUT).await {
            Err(error) if error.code() == Some(ErrorCode::SessionExpired) => return error,
            _ => tokio::time::sleep(TTL / 3).await,
        }
    }
}

async fn sessions_that_are_kept_alive_survive_a_pause_of_a_single_node(engine: &'static str) {
    let cluster = Cluster::start(engine, 1).await;
    let client = HttpClient::new([cluster.http(1)]).unwrap();
    let mut kept = JoinSet::new();
    for _ in 0..20 {
        kept.spawn(keep_alive(client.open_session(TTL, TIMEOUT).await.unwrap()));
    }
    let abandoned = client.open_session(TTL, TIMEOUT).await.unwrap().id();
    cluster.signal(1, "STOP");
    tokio::time::sleep(PAUSE).await;
    cluster.signal(1, "CONT");
    wait_for("the abandoned session ends", async || {
        let open = client.sessions(None, ReadOptions::default()).await.ok()?.sessions;
        open.iter().all(|session| session.session != abandoned).then_some(())
    })
    .await;
    let ended = kept.try_join_next();
    assert!(ended.is_none(), "{ended:?}");
    assert_eq!(client.sessions(None, ReadOptions::default()).await.unwrap().sessions.len(), 20);
}

tests!(each_engine: [sessions_that_are_kept_alive_survive_a_pause_of_a_single_node]);
