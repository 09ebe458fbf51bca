//! Files, values and proxies as people have them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use crate::cli::{run, run_with_input};
use crate::harness::Cluster;
use crate::raw_http::ask;

/// Returns a line as Notepad saves it.
fn saved(line: &str) -> String {
    format!("\u{feff}{line}\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_transactions_and_secrets_may_come_from_windows() {
    let cluster = Cluster::start_with_etcd("raft", 1, &[]).await;
    run_with_input(&mut cluster.kv(&["repl"]), &saved("put a 1")).ok();
    run_with_input(&mut cluster.kv(&["txn"]), &saved("then append a 2")).ok();
    let append = saved(r#"{"then":[{"op":"append","key":"YQ==","suffix":"Mw=="}]}"#);
    assert_eq!(ask(&cluster.http(1), "POST", "/v1/txn", &[], &append).status, 200);
    assert_eq!(ask(&cluster.etcd(1).address(), "POST", "/v3/kv/range", &[], &saved(r#"{"key":"YQ=="}"#)).status, 200);
    run_with_input(&mut cluster.kv(&["append", "a", "-"]), &saved("4")).ok();
    assert_eq!(
        cluster.http_client(&[1]).get("a").await.unwrap().unwrap(),
        format!("123{}", saved("4")),
        "a value is bytes"
    );

    let token = cluster.enable_auth().await;
    let mut add = cluster.kv(&["user", "add", "ada", "--password"]);
    run_with_input(add.env("QUORATE_TOKEN", saved(&token)), &saved("secret-word ")).fails(2, &["white space"]);
    run_with_input(&mut add, &saved("secret-word")).ok();
    for password in ["secret-word", "\u{feff}secret-word\r"] {
        run(cluster.kv(&["auth", "status", "--user=ada"]).env("QUORATE_PASSWORD", password)).ok();
    }
}

#[test]
fn a_tilde_means_the_home_directory_in_the_file_and_in_a_flag() {
    let cluster = Cluster::new("raft", 1, &[]);
    let (directory, home) = (cluster.directory.path(), cluster.directory.path().join("home"));
    fs::write(directory.join("quorate.toml"), "engine = 'raft'\ndata_dir = '~/data'").unwrap();
    fs::create_dir(&home).unwrap();
    for arguments in [["--config", "quorate.toml", "--init"], ["cert", "ca", "--dir=~/ca"]] {
        run(cluster.program_command().current_dir(directory).env("HOME", &home).args(arguments)).ok();
    }
    assert!(home.join("data").exists() && home.join("ca").exists() && !directory.join("~").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_stream_tells_a_proxy_not_to_buffer_it() {
    let cluster = Cluster::start_with_etcd("paxos", 1, &[]).await;
    cluster.http_client(&[1]).snapshot().await.unwrap();
    let (http, etcd, create) = (cluster.http(1), cluster.etcd(1).address(), r#"{"create_request":{"key":"YQ=="}}"#);
    for (address, line, body) in
        [(&http, "GET /v1/watch", ""), (&http, "GET /v1/snapshot", ""), (&etcd, "POST /v3/watch", create)]
    {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "{line} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        let head =
            Vec::from_iter(BufReader::new(stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
        assert!(head.iter().any(|header| header.eq_ignore_ascii_case("x-accel-buffering: no")), "{line}: {head:?}");
    }
}
