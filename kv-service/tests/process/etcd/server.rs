//! The port of `--etcd`: TLS, users, limits, web pages, metrics and the stop.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use etcd_proto::LeaseKeepAliveRequest;
use etcd_proto::lease_client::LeaseClient;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use tonic::Code;

use super::{Endpoint, PATIENT, base64};
use crate::certificates::{cert, with_certificates};
use crate::cli::{run, run_with_input};
use crate::harness::{Cluster, TIMEOUT, free_port};
use crate::raw_http::{ask, send};

/// Runs a command as the admin, with a password as its input.
fn admin(cluster: &Cluster, line: &str, password: &str) -> String {
    let mut command = cluster.kv(&line.split(' ').collect::<Vec<_>>());
    command.env("QUORATE_TLS_DIR", cluster.directory.path().join("certs/admin"));
    if password.is_empty() { run(&mut command) } else { run_with_input(&mut command, &format!("{password}\n")) }.ok()
}

fn enable_auth_for_ada(cluster: &Cluster) {
    admin(cluster, "user add ada --password", "first-password");
    admin(cluster, "user grant ada read,write ada/", "");
    admin(cluster, "auth enable", "");
}

async fn a_login_counts_on_every_node_until_the_password_or_the_user_changes(engine: &'static str) {
    let mut cluster = with_certificates(engine, 3);
    cluster.flags.extend(PATIENT.map(String::from));
    cluster.enable_etcd();
    cluster.start_all().await;
    cluster.wait_for_etcd().await;
    let log_in = |name: &str, password: &str| {
        cluster.etcd(2).post("/v3/auth/authenticate", &json!({ "name": name, "password": password })).json()
    };
    let token_for = |password| log_in("ada", password)["token"].as_str().unwrap().to_owned();
    let call = |id, path: &str, token: &str, key: &str| {
        let body = json!({ "key": base64(key) }).to_string();
        ask(&cluster.etcd(id).address(), "POST", path, &[("Authorization", token)], &body).json()
    };
    let assert_error = |token: &str, key, expected: Option<&str>| {
        for (id, path) in (1..=3).flat_map(|id| [(id, "/v3/kv/range"), (id, "/v3/kv/put")]) {
            assert_eq!(call(id, path, token, key)["error"].as_str(), expected, "{path} at node {id}");
        }
    };
    assert_eq!(log_in("ada", "")["error"], "etcdserver: authentication is not enabled");
    enable_auth_for_ada(&cluster);
    // A login waits for the present users only if the node knows that there are any. A read always does.
    assert_eq!(cluster.etcd(2).get("ada/k").await.unwrap_err().message(), "etcdserver: user name is empty");
    assert_eq!(log_in("ada", "wrong")["error"], "etcdserver: authentication failed, invalid user ID or password");
    let anonymous: Value = cluster.etcd(3).post("/v3/kv/put", &json!({ "key": base64("ada/k") })).json();
    assert_eq!(anonymous["error"], "etcdserver: user name is empty");

    let (first, invalid) = (token_for("first-password"), Some("etcdserver: invalid auth token"));
    assert_error(&first, "ada/k", None);
    assert_error(&first, "bob/k", Some("etcdserver: permission denied"));
    assert_eq!(call(1, "/v3/auth/status", &first, "")["enabled"], true);
    assert_error(&format!("Bearer {}", admin(&cluster, "user token ada", "").trim()), "ada/k", None);
    assert_eq!(statuses_on_one_connection(cluster.etcd(1), &[Some(&first), None, Some("x")]), ["200", "400", "401"]);

    admin(&cluster, "user passwd ada", "second-password");
    assert_error(&first, "ada/k", invalid);
    let second = token_for("second-password");
    assert_error(&second, "ada/k", None);
    admin(&cluster, "user remove ada", "");
    assert_error(&second, "ada/k", invalid);
}

fn connect(endpoint: Endpoint, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(endpoint.address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

fn statuses_on_one_connection(endpoint: Endpoint, tokens: &[Option<&str>]) -> Vec<String> {
    let headers = tokens.iter().map(|token| token.map_or(String::new(), |token| format!("token: {token}\r\n")));
    let requests: Vec<_> = headers.map(|header| format!("POST /v3/auth/status HTTP/1.1\r\n{header}")).collect();
    let stream = connect(endpoint, (requests.join("\r\n") + "connection: close\r\n\r\n").as_bytes());
    std::io::read_to_string(stream)
        .unwrap()
        .split("HTTP/1.1 ")
        .skip(1)
        .map(|response| response[..3].to_owned())
        .collect()
}

async fn etcdctl_works_over_tls_with_a_certificate_or_a_password(engine: &'static str) {
    let (mut cluster, endpoint) = (with_certificates(engine, 1), Endpoint { port: free_port() });
    cluster.node(1).environment.push(("QUORATE_ETCD", format!("0.0.0.0:{}", endpoint.port).into()));
    cluster.start_all().await;
    cert(&cluster, "client ada --ca certs/ca --dir ada").ok();
    let etcdctl = |credentials: &str, line: &str| {
        let flags = "--cacert=ada/ca.pem --dial-timeout=60s --command-timeout=60s";
        let line = format!("--endpoints=https://localhost:{} {flags} {credentials} {line}", endpoint.port);
        run(std::process::Command::new("etcdctl").current_dir(cluster.directory.path()).args(line.split_whitespace()))
    };
    let assert_fails = |credentials, line, words: &str| {
        let ended = etcdctl(credentials, line);
        assert!(ended.status != Some(0) && ended.stderr.contains(words), "{line}: {}", ended.stderr);
    };
    let (certificate, password) = ("--cert=ada/client.pem --key=ada/client.key", "--user=ada:first-password");
    assert!(endpoint.post("/v3/kv/range", &json!({})).body().contains("requires HTTPS"));
    assert_fails("", "get bob/k", "needs a client certificate");
    etcdctl(certificate, "put bob/k 1").ok();

    enable_auth_for_ada(&cluster);
    etcdctl(password, "put ada/k 2").ok();
    for credentials in [certificate, password] {
        assert_eq!(etcdctl(credentials, "get --prefix ada/ --print-value-only").ok().trim(), "2");
        assert_fails(credentials, "get bob/k", "etcdserver: permission denied");
    }
    assert_fails("", "get ada/k", "etcdserver: user name is empty");
    assert_fails(password, "role add r", "etcdserver: permission denied");
}

tests!(each_engine: [a_login_counts_on_every_node_until_the_password_or_the_user_changes]);

#[tokio::test(flavor = "multi_thread")]
async fn web_pages_and_large_requests_are_rejected_and_all_calls_are_counted() {
    let cluster = Cluster::start_with_etcd("raft", 1, &PATIENT).await;
    let etcd = cluster.etcd(1);
    for header in ["origin: http://evil.example", "host: evil.example"] {
        let request = format!("POST /v3/kv/put HTTP/1.0\r\n{header}\r\n\r\n");
        assert_eq!(send(&etcd.address(), request.as_bytes()).status, 403, "{header}");
    }
    assert_eq!(etcd.put("a", &"x".repeat(5 << 20)).await.unwrap_err().message(), "etcdserver: request is too large");
    etcd.put("a", &"x".repeat(1535 << 10)).await.unwrap();
    assert_eq!(etcd.get("a").await.unwrap().unwrap().value.len(), 1535 << 10);
    let metrics = ask(&cluster.http(1), "GET", "/metrics", &[], "").body();
    for (operation, outcome, count) in [("put", "rejected", 3), ("put", "ok", 1), ("get", "ok", 1)] {
        let line = format!("_count{{interface=\"etcd\",operation=\"{operation}\",outcome=\"{outcome}\"}} {count}\n");
        assert!(metrics.contains(&line), "{line} is not in {metrics}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_are_never_evicted_and_end_when_the_node_stops() {
    let mut cluster = Cluster::start_with_etcd("raft", 1, &["--connections-per-address", "8"]).await;
    let (mut client, mut streams) = (cluster.etcd(1).grpc(LeaseClient::with_origin), Vec::new());
    for _ in 0..20 {
        let requests = stream::iter([LeaseKeepAliveRequest { id: 1 }]).chain(stream::pending());
        let mut responses = client.lease_keep_alive(requests).await.unwrap().into_inner();
        assert_eq!(responses.message().await.unwrap().unwrap().id, 1);
        streams.push(responses);
    }
    // The preface of HTTP/2 and empty settings. These clients acknowledge nothing.
    let silent = |_| {
        let mut stream = connect(cluster.etcd(1), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
        stream.read_exact(&mut [0]).unwrap();
        stream
    };
    let mut idle: Vec<_> = (0..20).map(silent).collect();
    let read = idle[0].read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert!(matches!(read, Ok(_) | Err(std::io::ErrorKind::ConnectionReset)), "not evicted: {read:?}");

    cluster.signal(1, "TERM");
    for mut responses in streams {
        let status = responses.message().await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: server stopped"));
    }
    assert!(cluster.wait_for_exit(1).await.success());
    assert!(!cluster.log_of(1).contains("with requests in progress"));
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_clients_that_read_no_response_do_not_block_a_user() {
    let cluster = Cluster::start_with_etcd("raft", 1, &["--connections-per-address", "8"]).await;
    let root = cluster.enable_auth().await;
    // The preface of HTTP/2, settings with a stream window of zero, and `GET /version` on stream 1.
    let preface: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0";
    let request: &[u8] = b"\0\0\x17\x01\x05\0\0\0\x01\x82\x86\x04\x08/version\x01\x09localhost";
    let leave_unread = |_| {
        let (mut stream, mut head) = (connect(cluster.etcd(1), &[preface, request].concat()), [0; 9]);
        // Read frames until the HEADERS of the response, which have type 1.
        while head[3] != 1 {
            stream.read_exact(&mut head).unwrap();
            stream.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))]).unwrap();
        }
        stream
    };
    let _unread: Vec<_> = (0..8).map(leave_unread).collect();
    let authorization = format!("Bearer {root}");
    assert_eq!(ask(&cluster.http(1), "PUT", "/v1/kv/k", &[("Authorization", &authorization)], "v").status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_and_a_denied_compaction_are_audited_as_denied() {
    let cluster = Cluster::start_with_etcd("raft", 1, &PATIENT).await;
    let root = cluster.enable_auth().await;
    let (ada, etcd) = (cluster.add_user(&root, "ada", "read a/"), cluster.etcd(1));
    let post = |path, token: &str, body| ask(&etcd.address(), "POST", path, &[("Authorization", token)], body).status;
    assert_eq!(etcd.post("/v3/auth/authenticate", &json!({ "name": "ada", "password": "hidden" })).status, 400);
    assert_eq!(post("/v3/kv/range", "ada.hidden", r#"{"key":"YQ=="}"#), 401);
    assert_eq!(post("/v3/kv/compaction", &ada, r#"{"revision":1}"#), 403);
    assert_eq!(ask(&cluster.http(1), "GET", "/v1/kv/a", &[("Authorization", "Bearer root.hidden")], "").status, 401);
    for (who, action) in [
        ("password:ada", "log in"),
        ("token:ada", "log in"),
        ("token:ada", "compact to revision 1"),
        ("token:root", "log in"),
    ] {
        cluster.logged(1, &format!(r#"who="{who}" from=127.0.0.1 action="{action}" outcome="denied""#)).await;
    }
    assert!(!cluster.log_of(1).contains("hidden"));
}

#[tokio::test]
async fn a_port_in_use_is_reported_before_the_data_directory_is_made() {
    let (mut cluster, taken) = (Cluster::new("raft", 1, &[]), TcpListener::bind("127.0.0.1:0").unwrap());
    cluster.node(1).etcd = Some(taken.local_addr().unwrap().port());
    cluster.run(1);
    assert_eq!(cluster.wait_for_exit(1).await.code(), Some(1));
    assert!(cluster.log_of(1).contains("choose another with --etcd"));
    assert!(!cluster.data_dir(1).exists());
}

with_prerequisites!(needs_etcdctl, quepaxa: [etcdctl_works_over_tls_with_a_certificate_or_a_password]);
