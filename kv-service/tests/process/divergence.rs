//! A node whose data differs from that of the majority stops, and its directory never serves again.

use std::sync::Arc;

use consensus_api::{Data, Entry, LogIndex, LogStore, Payload, Store, Write};
use kv_machine::{read_applied, schema};
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};

use crate::cli::program;
use crate::harness::Cluster;

const VALUE: &str = "the original value";

/// Changes a byte of [`VALUE`] in the log of a killed node, whose tables do not have the value yet.
fn change_logged_value(cluster: &Cluster, id: u64) {
    let (dir, memory_bytes) = (cluster.data_dir(id), MEMORY_BYTES_DEFAULT);
    let owner = storage_rocks::read_ident(&dir).unwrap().unwrap().owner;
    let options = StoreOptions { sync: true, tables: &schema::TABLES, applied: read_applied, memory_bytes };
    let log = RocksStore::open(&dir, owner, options).unwrap().log();
    let last = log.recover(0).unwrap().ballots.last().unwrap();
    let changed = log.read(LogIndex(1)..=last, usize::MAX).unwrap().into_iter().filter_map(|entry| {
        let mut entry = Entry::clone(&entry);
        let (Payload::Command { data, .. } | Payload::Hedged { data, .. }) = &mut entry.payload else { return None };
        let mut bytes = data.0.to_vec();
        let at = bytes.windows(VALUE.len()).position(|window| window == VALUE.as_bytes())?;
        bytes[at] = b'T';
        *data = Data::from(bytes);
        Some(Arc::new(entry))
    });
    log.write(&[Write { entries: changed.collect::<Vec<_>>().into(), ..Write::default() }]).unwrap();
}

async fn a_diverged_directory_never_serves_again(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let leader = cluster.leader().await;
    let victim = cluster.others(leader)[0];
    cluster.http_client(&[victim]).put_until_ok("k", VALUE).await;
    cluster.kill(victim);
    change_logged_value(&cluster, victim);
    for start in 0..3 {
        let mark = cluster.mark(victim);
        cluster.run(victim);
        assert_eq!(cluster.wait_for_exit(victim).await.code(), Some(1));
        let output = cluster.lines_since(mark).join("\n");
        assert!(output.contains("a majority agrees") && output.contains("join under a new id"), "{output}");
        assert_eq!(output.contains("is marked as diverged"), start > 0, "{output}");
    }
    let inspection = program(cluster.directory.path()).arg("inspect").arg(cluster.data_dir(victim)).output().unwrap();
    let advice = String::from_utf8_lossy(&inspection.stderr);
    assert!(advice.contains("join under a new id") && !advice.contains("start the node"), "{advice}");
    let mut recover = program(cluster.directory.path());
    let refusal =
        recover.arg("recover").arg(cluster.data_dir(victim)).args(crate::recover::WHOLE_LOG).output().unwrap();
    assert!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("is marked as diverged"));
    assert_eq!(cluster.http_client(&[leader]).get("k").await.unwrap().as_deref(), Some(VALUE));
}

tests!(each_engine: [a_diverged_directory_never_serves_again]);
