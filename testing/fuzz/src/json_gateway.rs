//! Calls of etcd's JSON gateway, on a service over a log in memory and in virtual time.
//!
//! The first byte of an input is the size of the chunks in which bodies arrive, minus one. Each line after it is one
//! call: a path, a space and a body. The calls overlap, so that streams see later writes.

use std::time::Duration;

use etcd_api::testing::Gateway;
use futures_util::future::join_all;
use serde::de::IgnoredAny;
use serde_json::Deserializer;

use crate::{Format, Target};

const CALLS_MAX: u32 = 16;
const CALL_INTERVAL: Duration = Duration::from_millis(100);
/// A lock or a stream may never end, so each call is cancelled after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const MEMORY_BYTES_MAX: usize = 64 << 20;

/// Sends requests to the JSON gateway.
pub static JSON_GATEWAY: Target =
    Target { name: "json_gateway", formats: &[Format { run, seeds, memory_bytes_max: MEMORY_BYTES_MAX }] };

fn run(input: &[u8]) -> bool {
    let Some((chunk, lines)) = input.split_first() else { return false };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(call_all(lines, 1 + usize::from(*chunk)))
}

/// Asserts that the node still serves a read after the calls.
async fn call_all(lines: &[u8], chunk_bytes: usize) -> bool {
    let gateway = Gateway::start();
    let lines = lines.split(|byte| *byte == b'\n').zip(0..CALLS_MAX);
    let calls = lines.map(|(line, number)| call(&gateway, CALL_INTERVAL * number, line, chunk_bytes));
    let are_valid = join_all(calls).await;
    let read = gateway.post(b"/v3/kv/range", br#"{"key":"YQ==","serializable":true}"#, usize::MAX, CALL_TIMEOUT).await;
    assert_eq!(read.map(|response| response.status), Some(200), "the node no longer serves reads");
    !are_valid.contains(&false)
}

/// Asserts that a response which claims to be JSON is JSON.
async fn call(gateway: &Gateway, delay: Duration, line: &[u8], chunk_bytes: usize) -> bool {
    tokio::time::sleep(delay).await;
    let (path, body) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(line.len()));
    let Some(response) = gateway.post(path, body, chunk_bytes, CALL_TIMEOUT).await else { return false };
    if response.is_json {
        let error = Deserializer::from_slice(&response.body).into_iter::<IgnoredAny>().find_map(Result::err);
        assert!(error.is_none(), "{error:?} in {}", response.body.escape_ascii());
    }
    response.status == 200
}

const SEEDS: &[&[&str]] = &[
    &[
        r#"/v3/kv/put {"key":"YQ==","value":"dg==","prev_kv":true,"ignore_value":false,"ignore_lease":false}"#,
        r#"/v3/kv/range {"key":"YQ==","range_end":"AA==","limit":2,"revision":2,"sort_order":2,"sort_target":"MOD"}"#,
        r#"/v3/kv/range {"key":"YQ==","keys_only":true,"count_only":false,"min_mod_revision":"1"}"#,
        r#"/v3/kv/deleterange {"key":"YQ==","range_end":"Yg==","prev_kv":true}"#,
        r#"/v3/kv/compaction {"revision":2}"#,
    ],
    &[
        r#"/v3/kv/txn {"compare":[{"key":"YQ==","target":"VERSION","result":"EQUAL","version":0}]}"#,
        r#"/v3/kv/txn {"success":[{"request_txn":{"success":[{"request_put":{"key":"YQ=="}}]}}]}"#,
        r#"/v3/kv/txn {"success":[{"request_range":{"key":"YQ=="}}],"failure":[]}"#,
    ],
    &[
        r#"/v3/watch {"create_request":{"key":"YQ==","start_revision":1,"prev_kv":true}} {"progress_request":{}}"#,
        r#"/v3/watch {"create_request":{"key":"YQ==","watch_id":7}} {"cancel_request":{"watch_id":7}}"#,
        r#"/v3/kv/put {"key":"YQ=="}"#,
    ],
    &[
        r#"/v3/lease/grant {"ID":5,"TTL":9}"#,
        r#"/v3/kv/put {"key":"YQ==","lease":5}"#,
        r#"/v3/lease/keepalive {"ID":5} {"ID":6}"#,
        r#"/v3/lease/timetolive {"ID":5,"keys":true}"#,
        r#"/v3/lease/leases {}"#,
        r#"/v3/lease/revoke {"ID":5}"#,
    ],
    &[
        r#"/v3/lease/grant {"ID":5,"TTL":9}"#,
        r#"/v3/lock/lock {"name":"YQ==","lease":5}"#,
        r#"/v3/lock/unlock {"key":"YS81"}"#,
    ],
    &[
        r#"/v3/lease/grant {"ID":5,"TTL":9}"#,
        r#"/v3/election/campaign {"name":"YQ==","lease":5,"value":"dg=="}"#,
        r#"/v3/election/observe {"name":"YQ=="}"#,
        r#"/v3/election/leader {"name":"YQ=="}"#,
        r#"/v3/election/proclaim {"leader":{"name":"YQ==","key":"YS81","rev":2,"lease":5},"value":"dw=="}"#,
        r#"/v3/election/resign {"leader":{"name":"YQ==","key":"YS81","rev":2,"lease":5}}"#,
    ],
    &["/v3/cluster/member/list {}", "/v3/maintenance/status {}", "/v3/maintenance/alarm {}", "/v3/auth/status {}"],
    // A single node without a disk or users rejects some of these calls.
    &[
        r#"/v3/cluster/member/add {"peerURLs":["https://two.example:7002"],"isLearner":true}"#,
        r#"/v3/cluster/member/update {"ID":2,"peerURLs":["https://two.example:7003"]}"#,
        r#"/v3/cluster/member/promote {"ID":2}"#,
        r#"/v3/cluster/member/remove {"ID":2}"#,
        r#"/v3/maintenance/transfer-leadership {"targetID":1}"#,
        r#"/v3/maintenance/hashkv {"revision":0}"#,
        r#"/v3/maintenance/defragment {}"#,
        r#"/v3/maintenance/snapshot {}"#,
        r#"/v3/auth/authenticate {"name":"ada","password":"a password"}"#,
    ],
];

fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for lines in SEEDS {
        let text = lines.join("\n");
        seeds.extend([0, u8::MAX].map(|chunk| [&[chunk][..], text.as_bytes()].concat()));
    }
    seeds
}
