//! Log lines that nobody reads: the standard error of every node is a full pipe, as under a supervisor that hangs.

use std::io::PipeReader;
use std::os::fd::AsRawFd;
use std::time::Duration;

use tokio::net::unix::pipe;

use crate::harness::{Cluster, QUICK_ELECTIONS};

/// As for any lost leader: some election timeouts of 200 ms, and reserve for a busy machine.
const SERVED_WITHIN: Duration = Duration::from_secs(10);

/// Fills a pipe, so that a write to it waits for a reader.
async fn fill(output: &PipeReader) {
    // Opened again, because only this end must not block.
    let path = format!("/proc/self/fd/{}", output.as_raw_fd());
    let filler = pipe::OpenOptions::new().open_sender(path).unwrap();
    filler.writable().await.unwrap();
    while filler.try_write(&[b'\n'; 4096]).is_ok() {}
}

async fn another_node_leads_and_serves_although_nobody_reads_the_output(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 3, &QUICK_ELECTIONS);
    let mut outputs = Vec::new();
    for id in 1..=3 {
        let (output, stderr) = std::io::pipe().unwrap();
        cluster.run_with_stderr(id, stderr.into());
        outputs.push(output);
    }
    let old = cluster.ensure_leader().await;
    for output in &outputs {
        fill(output).await;
    }
    cluster.kill(old);
    let others = cluster.running();
    let pause = cluster.http_client(&others).put_until_ok("k", "after").await;
    println!("{engine}: served after {pause:?}");
    assert!(pause < SERVED_WITHIN, "{pause:?}");
    for id in others {
        assert_eq!(cluster.http_client(&[id]).get("k").await.unwrap().as_deref(), Some("after"), "at node {id}");
    }
}

tests!(each_engine: [another_node_leads_and_serves_although_nobody_reads_the_output]);
