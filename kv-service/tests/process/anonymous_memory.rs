//! Connections that prove no user take at most a tenth of the memory limit, on every port.

use std::io::Write;
use std::net::TcpStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::harness::{Cluster, wait_for};
use crate::observe::memory_bytes;

const CONNECTIONS: usize = 2000;
const BUDGET_BYTES: u64 = (256 << 20) / 10;

/// Opens connections that each send these bytes, and read nothing.
fn flood(address: &str, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let open = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        // The node may have evicted the connection already.
        let _ = stream.write_all(bytes);
        stream
    };
    (0..count).map(open).collect()
}

async fn unfinished_handshakes_and_heads_stay_within_the_budget(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &["--memory-mb=256"]).await;
    let client = cluster.client(&[1]).await;
    client.put("before", "v").await.unwrap();
    // The first request to a port loads its code, which is no memory of a connection.
    cluster.etcd(1).put("before", "v").await.unwrap();
    cluster.http_client(&[1]).put("before", "v").await.unwrap();
    let before = cluster.resident_bytes(1);
    let unfinished_record = [&[22, 3, 1, 0x40, 0][..], &[0; 16_000]].concat();
    let unfinished_head = format!("GET /{}", "a".repeat(30_000));
    let _open = [
        flood(&cluster.address(1), CONNECTIONS, &unfinished_record),
        flood(&cluster.http(1), CONNECTIONS, unfinished_head.as_bytes()),
        flood(&cluster.etcd(1).address(), CONNECTIONS, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    ];
    cluster.etcd(1).put("etcd", "v").await.unwrap();
    cluster.http_client(&[1]).put_until_ok("http", "v").await;
    cluster.client(&[1]).await.put("native", "v").await.unwrap();
    let additional = memory_bytes(cluster.pid(1), "VmHWM:") - before;
    println!("{} KiB", additional >> 10);
    assert!(additional < BUDGET_BYTES, "the connections have taken {additional} bytes");
}

/// Returns the bytes that the kernel holds for the connections of a port, or `None` if there are none.
fn queued_bytes(port: u16) -> Option<u64> {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let queues = rows.filter(|row| row[1].ends_with(&format!(":{port:04X}"))).flat_map(|row| row[4].split(':'));
    Some(queues.map(|bytes| u64::from_str_radix(bytes, 16).unwrap()).sum()).filter(|bytes| *bytes > 0)
}

async fn unread_responses_stay_within_the_budget(engine: &'static str) {
    let cluster = Cluster::start_with(engine, 1, &["--memory-mb=256"]).await;
    let _open = flood(&cluster.http(1), 300, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(200).as_bytes());
    let settled = async || {
        let first = queued_bytes(cluster.nodes[&1].http)?;
        assert!(first < BUDGET_BYTES, "the kernel holds {first} bytes");
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        queued_bytes(cluster.nodes[&1].http).filter(|second| *second == first)
    };
    wait_for("the queues stop growing", settled).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
}

tests!(raft: [unfinished_handshakes_and_heads_stay_within_the_budget], paxos: [unread_responses_stay_within_the_budget]);
