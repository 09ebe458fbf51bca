#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};
use tonic::Code;

use super::*;
use crate::test_node::TestNode;

struct ServerFixture {
    test: TestNode,
    server: Server,
}

impl ServerFixture {
    fn new() -> ServerFixture {
        let test = TestNode::new();
        ServerFixture { server: Server::new(test.store.clone()), test }
    }

    async fn send(&self, request: http::request::Builder, body: Body) -> (u16, Body) {
        let response = self.server.call(request.body(body).unwrap(), self.test.client.clone()).await;
        (response.status().as_u16(), response.into_body())
    }

    async fn json(&self, verb: &str, path: &str, body: impl ToString) -> (u16, Value) {
        let (status, body) = self.send(Request::builder().method(verb).uri(path), Body::new(body.to_string())).await;
        let text = body.collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&text).unwrap_or_else(|_| String::from_utf8_lossy(&text).into()))
    }

    async fn failed_grpc(&self, path: &str, body: Body) -> (Code, String) {
        let request = Request::post(path).version(Version::HTTP_2).header(CONTENT_TYPE, "application/grpc");
        let request = request.header(HAS_LEADER, "true").body(body).unwrap();
        let status =
            Status::from_header_map(self.server.call(request, self.test.client.clone()).await.headers()).unwrap();
        (status.code(), status.message().to_owned())
    }
}

/// Uses one small pool for requests and responses.
fn small_memory() -> Memory {
    let pool = kv_core::memory::MemoryPool::new(50_000, "full");
    Memory { requests: pool.clone(), responses: pool.clone(), small_messages: pool }
}

/// Returns a body that arrives byte by byte, and never ends.
fn open_body(text: &'static str) -> Body {
    let frames = text.as_bytes().chunks(1).map(|byte| Ok::<_, Status>(Frame::data(Bytes::from(byte))));
    Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending())))
}

/// Reads the next chunk, which must be exactly one line.
async fn line(body: &mut Body) -> Value {
    let chunk = body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(chunk.iter().position(|byte| *byte == b'\n'), Some(chunk.len() - 1));
    serde_json::from_slice(&chunk).unwrap()
}

#[tokio::test]
async fn every_method_of_the_protocol_has_a_route_and_the_right_kind() {
    let routes = ServerFixture::new().server.routes;
    for service in json::DESCRIPTORS.services() {
        assert!(routes.iter().any(|route| route.service == service.full_name()), "{}", service.name());
        for method in service.methods() {
            let kind = Method::at_grpc_path(&format!("/{}/{}", service.full_name(), method.name())).unwrap().kind;
            assert_eq!(kind.is_stream(), method.is_server_streaming());
            assert_eq!(kind == Kind::Bidirectional, method.is_client_streaming());
        }
    }
}

#[tokio::test]
async fn json_has_exact_numbers_and_ignores_unknown_fields_but_not_unknown_enum_values() {
    let node = ServerFixture::new();
    let (_, lease) = node.json("POST", "/v3beta/lease/grant", json!({ "ID": i64::MAX - 1, "TTL": "9" })).await;
    assert_eq!(lease["ID"], (i64::MAX - 1).to_string());
    let txn = |result: Value| json!({ "compare": [{ "key": "YQ==", "rangeEnd": "Yg==", "result": result, "x": 1 }] });
    assert_eq!(node.json("POST", "/v3/kv/txn", txn(json!("EQUAL"))).await.1["succeeded"], true);
    let (status, reply) = node.json("POST", "/v3/kv/txn", txn(json!(3))).await;
    assert_eq!((status, reply.get("succeeded"), &reply["header"]["cluster_id"]), (200, None, &json!("193")));
    for invalid in [txn(json!("NOTEQUAL")).to_string(), "{".into(), "[".repeat(100_000)] {
        let (status, error) = node.json("POST", "/v3/kv/txn", invalid).await;
        assert_eq!((status, &error["code"]), (400, &json!(3)));
    }
    let text = "etcdserver: key is not provided";
    assert_eq!(node.json("POST", "/v3/kv/put", "").await, (400, json!({ "error": text, "message": text, "code": 3 })));
}

#[tokio::test]
async fn the_reported_version_is_one_that_kubeadm_accepts() {
    let (node, version) = (ServerFixture::new(), crate::ETCD_VERSION);
    assert_eq!(node.json("GET", "/version", "").await.1, json!({ "etcdserver": version, "etcdcluster": "3.5.0" }));
    assert_eq!(node.json("POST", "/v3/maintenance/status", "").await.1["version"], version);
    let numbers: Vec<u32> = version.split('.').map(|number| number.parse().unwrap()).collect();
    assert!(numbers >= vec![3, 5, 24], "kubeadm 1.34.3 rejects {version}");
}

#[tokio::test]
async fn the_version_the_health_and_the_members_need_no_user() {
    let node = ServerFixture::new();
    node.test.set_denied(true);
    for (verb, path) in [("GET", "/version"), ("GET", "/health"), ("POST", "/v3/cluster/member/list")] {
        assert_eq!(node.json(verb, path, "").await.0, 200, "{path}");
    }
    assert_ne!(node.json("POST", "/v3/kv/range", json!({ "key": "YQ==" })).await.0, 200);
}

#[tokio::test]
async fn an_unsupported_call_is_named_with_its_replacement() {
    let (node, text) = (ServerFixture::new(), "Downgrade is not supported; use 'kv-service snapshot restore'");
    let failure = node.failed_grpc("/etcdserverpb.Maintenance/Downgrade", Body::empty()).await;
    assert_eq!(failure, (Code::Unimplemented, text.into()));
    assert!(node.failed_grpc("/a.B/Put", Body::empty()).await.1.starts_with("/a.B/Put is not supported"));
    let (status, error) = node.json("POST", "/v3/maintenance/downgrade", "{}").await;
    assert_eq!((status, &error["error"]), (501, &json!(text)));
    assert_eq!(node.json("POST", "/v3alpha/kv/put", "{}").await, (404, json!("Not Found\n")));
    assert_eq!(node.json("GET", "/v3/kv/put", "").await, (405, json!("Method Not Allowed\n")));
}

#[tokio::test(start_paused = true)]
async fn requests_are_limited_in_size_and_time() {
    let (node, put, text) = (ServerFixture::new(), "/etcdserverpb.KV/Put", "etcdserver: request is too large");
    assert_eq!(node.failed_grpc(put, Body::new("x".repeat(2 << 20))).await, (Code::InvalidArgument, text.into()));
    assert_eq!(node.json("POST", "/v3/kv/put", " ".repeat(3 << 20)).await.1["message"], text);
    let endless = format!("{{\"{}", "x".repeat(STREAMED_BYTES_MAX));
    for path in ["/v3/watch", "/v3/lease/keepalive"] {
        assert_eq!(node.json("POST", path, &endless).await.1["error"]["message"], text, "{path}");
    }
    assert!(node.failed_grpc(put, open_body("\0")).await.1.contains("did not arrive in time"));
}

#[tokio::test]
async fn json_whose_structure_would_take_too_much_memory_is_not_parsed() {
    let objects = format!("{{\"key\":\"YQ==\",\"unknown\":[{}0]}}", "{\"a\":0},".repeat(100_000));
    let (status, error) = ServerFixture::new().json("POST", "/v3/kv/range", objects).await;
    assert_eq!((status, &error["message"]), (400, &json!("etcdserver: request is too large")));
}

#[tokio::test]
async fn unread_responses_take_memory_and_a_write_without_memory_for_its_response_is_unknown() {
    let mut node = ServerFixture::new();
    node.server.memory = small_memory();
    let (large, key) = (json!({ "key": "YQ==", "value": "eHh4".repeat(10_000) }), json!({ "key": "YQ==" }));
    assert_eq!(node.json("POST", "/v3/kv/put", &large).await.0, 200);
    let unread = node.send(Request::post("/v3/kv/range"), Body::new(key.to_string())).await;
    assert_eq!(unread.0, 200);
    assert_eq!(node.json("POST", "/v3/kv/range", &key).await.0, 429);
    assert_eq!(node.json("POST", "/v3/kv/put", &large).await.0, 429);
    assert_eq!(node.json("POST", "/v3/kv/put", json!({ "key": "YQ==", "prev_kv": true })).await.1["code"], 2);
    assert_eq!(node.json("POST", "/v3/kv/range", &key).await.1["kvs"][0]["version"], "2");
    drop(unread);
    assert_eq!(node.json("POST", "/v3/kv/put", &large).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn a_large_request_of_an_anonymous_client_takes_no_memory() {
    let node = TestNode::new();
    let memory = small_memory();
    let read = async || memory.read(Body::new("x".repeat(40_000)), 40_000, &node.client).await;
    node.set_denied(true);
    assert_eq!(read().await.unwrap_err(), Error::PermissionDenied);
    node.set_denied(false);
    let _held = read().await.unwrap();
    assert_eq!(read().await.unwrap_err(), Error::Busy);
}

#[tokio::test]
async fn small_messages_take_memory_and_large_messages_do_not_displace_them() {
    let node = TestNode::new();
    let pools = node.store.service.memory();
    let _large = [&pools.requests, &pools.responses].map(|pool| pool.try_reserve(usize::MAX).unwrap());
    let memory = Memory::new(pools);
    let _request = memory.read(Body::new("x".repeat(4000)), 4000, &node.client).await.unwrap();
    let _response = memory.hold(vec![0; 5000].into(), Kind::Read, &node.client).unwrap();
    assert_eq!(pools.small_messages.reserved_bytes(), 9000);
}

#[tokio::test]
async fn a_watch_outlives_its_request_body_and_a_keep_alive_does_not() {
    let node = ServerFixture::new();
    assert_eq!(node.json("POST", "/v3/lease/keepalive", "{\"ID\":5}\n").await.1["result"]["ID"], "5");
    let create = json!({ "create_request": { "key": "YQ==" } });
    let (_, mut watch) = node.send(Request::post("/v3/watch"), Body::new(create.to_string())).await;
    assert_eq!(line(&mut watch).await["result"]["created"], true);
    node.json("POST", "/v3/kv/put", json!({ "key": "YQ==" })).await;
    assert_eq!(line(&mut watch).await["result"]["events"][0]["kv"]["mod_revision"], "2");
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_without_a_leader_if_it_asks_for_that_and_else_at_the_stop() {
    let node = ServerFixture::new();
    let open = async |needs_leader: &str| {
        let request = Request::post("/v3/lease/keepalive").header("grpc-metadata-hasleader", needs_leader);
        let (_, mut body) = node.send(request, open_body(" {\"ID\":1}\n{\"ID\":2}")).await;
        for id in ["1", "2"] {
            assert_eq!(line(&mut body).await["result"]["ID"], id);
        }
        body
    };
    let (mut strict, mut patient) = (open("true").await, open("false").await);
    node.test.set_partitioned(true);
    assert_eq!(line(&mut strict).await["error"]["message"], "etcdserver: no leader");
    assert_eq!(node.failed_grpc("/etcdserverpb.KV/Range", Body::empty()).await.1, "etcdserver: no leader");
    assert!(runtime::time::timeout(Duration::from_secs(60), patient.frame()).await.is_err());
    node.server.stop();
    assert_eq!(line(&mut patient).await["error"]["grpc_code"], 14);
    assert!(patient.frame().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_no_user_cannot_keep_a_stream() {
    let node = ServerFixture::new();
    let create = r#"{"create_request":{"key":"YQ=="}}"#;
    let (_, mut watch) = node.send(Request::post("/v3/watch"), open_body(create)).await;
    let (_, mut renewals) = node.send(Request::post("/v3/lease/keepalive"), open_body(r#"{"ID":1}"#)).await;
    for body in [&mut watch, &mut renewals] {
        assert!(line(body).await["result"].is_object());
    }
    runtime::time::sleep(Duration::from_secs(60)).await;
    node.test.set_denied(true);
    let (_, mut rejected) = node.send(Request::post("/v3/watch"), open_body(create)).await;
    assert_eq!(line(&mut rejected).await["result"]["canceled"], true);
    for body in [&mut watch, &mut renewals, &mut rejected] {
        let last = runtime::time::timeout(Duration::from_secs(5), line(body)).await.unwrap();
        assert_eq!(last["error"]["grpc_code"], 14);
    }
    runtime::time::sleep(Duration::from_secs(1)).await;
    assert!(!node.test.store.service.watch().has_subscriptions());
}

#[tokio::test(start_paused = true)]
async fn health_checks_share_a_read_barrier_and_need_a_leader() {
    let node = ServerFixture::new();
    for barriers in [1, 1, 2] {
        assert_eq!(node.json("GET", "/health", "").await.1["health"], "true");
        assert_eq!(node.test.barriers(), barriers);
        tokio::time::advance(Duration::from_millis(600)).await;
    }
    node.test.set_partitioned(true);
    assert_eq!(node.json("GET", "/health", "").await.0, 503);
    assert_eq!(node.json("GET", "/health?serializable=true", "").await.0, 200);
    assert_eq!(node.json("GET", "/version", "").await.1["etcdcluster"], "3.5.0");
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_leader_is_live_but_not_ready() {
    let node = ServerFixture::new();
    node.test.set_denied(true);
    let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
    assert_eq!(node.json("GET", "/readyz?verbose", "").await, (200, json!(all)));
    node.test.set_partitioned(true);
    for (path, status, text) in [
        ("/livez", 200, "ok\n"),
        ("/livez?verbose=1", 200, "[+]serializable_read ok\nok\n"),
        ("/readyz?exclude=unknown&exclude=linearizable_read", 200, "ok\n"),
        ("/readyz/non_learner", 200, "ok\n"),
        ("/readyz/linearizable_read", 503, "[-]linearizable_read failed: etcdserver: no leader\n"),
        ("/livez/linearizable_read", 404, "Not Found\n"),
    ] {
        assert_eq!(node.json("GET", path, "").await, (status, json!(text)), "{path}");
    }
    assert_eq!(node.json("GET", "/readyz", "").await.0, 503);
    assert_eq!(node.json("POST", "/readyz", "").await.0, 405);
}

#[tokio::test]
async fn the_metrics_need_no_user() {
    let node = ServerFixture::new();
    node.test.set_denied(true);
    let (status, text) = node.json("GET", "/metrics", "").await;
    assert!(status == 200 && text.as_str().unwrap().contains("\nquorate_watches 0\n"), "{status} {text}");
}

#[tokio::test]
async fn grpc_health_knows_only_the_empty_service_name_and_needs_no_user() {
    use etcd_proto::health::{HealthCheckRequest, HealthCheckResponse, ServingStatus};

    let node = ServerFixture::new();
    node.test.set_denied(true);
    let body = |service: &str| Body::new(Full::new(direct::encode(&HealthCheckRequest { service: service.into() })));
    for (name, service, status) in [
        ("Check", "", ServingStatus::Serving),
        ("Watch", "", ServingStatus::Serving),
        ("Watch", "other", ServingStatus::ServiceUnknown),
    ] {
        let request = Request::post(format!("/grpc.health.v1.Health/{name}")).version(Version::HTTP_2);
        let (_, mut responses) = node.send(request.header(CONTENT_TYPE, "application/grpc"), body(service)).await;
        let first = responses.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(direct::decode::<HealthCheckResponse>(&first).unwrap().status(), status, "{name} {service}");
    }
    assert_eq!(node.failed_grpc("/grpc.health.v1.Health/Check", body("other")).await.0, Code::NotFound);
    assert_eq!(node.json("POST", "/v3/", "").await.0, 404);
}

#[tokio::test]
async fn put_and_range_get_the_same_responses_with_and_without_the_generated_server() {
    let put = etcd_proto::PutRequest { key: "k".into(), value: "v".into(), prev_kv: true, ..Default::default() };
    let range = etcd_proto::RangeRequest { key: "k".into(), ..Default::default() };
    let (short, generated, mut successes) = (ServerFixture::new(), ServerFixture::new(), 0);
    for (name, valid) in [("Put", direct::encode(&put)), ("Range", direct::encode(&range))] {
        let (twice, compressed) = (valid.repeat(2), [&[1], &valid[1..]].concat());
        let (without_key, no_message) = ([0; PREFIX_BYTES], [0, 0, 0, 0, 1, 0]);
        for body in [&valid[..], &valid, &twice, &compressed, &valid[..valid.len() - 1], &without_key, &no_message, &[]]
        {
            let respond = async |node: &ServerFixture, request: http::request::Builder| {
                let request = request.method("POST").uri(format!("/etcdserverpb.KV/{name}")).version(Version::HTTP_2);
                let request = request.header(CONTENT_TYPE, "application/grpc");
                let request = request.body(Body::new(Full::new(Bytes::copy_from_slice(body)))).unwrap();
                let (head, body) = node.server.call(request, node.test.client.clone()).await.into_parts();
                let body = body.collect().await.unwrap();
                (head.headers, body.trailers().cloned(), body.to_bytes())
            };
            let expected = respond(&generated, Request::builder().header(ENCODING, "identity")).await;
            assert_eq!(respond(&short, Request::builder()).await, expected, "{name} {body:?}");
            successes += usize::from(!expected.2.is_empty());
        }
    }
    assert!(successes >= 4, "{successes}");
}
