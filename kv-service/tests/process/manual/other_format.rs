//! This build and a build with an earlier data format and protocol. `make test-upgrade` builds it and runs these tests.

use std::path::PathBuf;

use local_cluster::program_at;

use crate::backup::restore;
use crate::cli::{PROGRAM, program, run};
use crate::etcd::migration::{all_keys, assert_has_lease, fill};
use crate::harness::{Cluster, free_port, wait_for};
use crate::observe::file_versions;
use crate::raw_http::ask;

const WAY_FORWARD: &str = "kv-service import";

fn old_build() -> PathBuf {
    std::env::var_os("OTHER_FORMAT_KV_SERVICE").expect("set OTHER_FORMAT_KV_SERVICE, or run 'make test-upgrade'").into()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an old build: make test-upgrade"]
async fn an_old_cluster_is_refused_and_its_keys_and_leases_are_imported() {
    for engine in ["raft", "paxos", "quepaxa"] {
        let mut cluster = Cluster::new(engine, 1, &[]);
        cluster.node(1).program = old_build();
        cluster.node(1).etcd = Some(free_port());
        // This build's client cannot decode the old node's status.
        cluster.run_all();
        wait_for("the old node is ready", async || cluster.is_ready(1).await.then_some(())).await;
        fill(cluster.etcd(1)).await;
        let target = Cluster::start_with_etcd(engine, 1, &[]).await;
        run(&mut target.kv(&["import", "--from-etcd", &cluster.etcd(1).url()])).ok();
        assert_eq!(all_keys(target.etcd(1)).await, all_keys(cluster.etcd(1)).await);
        assert_has_lease(target.etcd(1)).await;

        cluster.add_joining_node(2, 1, &[]);
        run(&mut cluster.command(2, &cluster.data_dir(2))).fails(1, &["another protocol version", WAY_FORWARD]);
        assert_eq!(ask(&cluster.http(1), "GET", "/v1/status", &[], "").json()["members"].as_array().unwrap().len(), 1);

        let backup = cluster.directory.path().join("backup");
        let mut save = program_at(&old_build(), cluster.directory.path());
        run(save.args(["snapshot", "save", "--endpoints", &cluster.http(1)]).arg(&backup)).ok();
        cluster.kill(1);
        let (directory, expected) = (cluster.data_dir(1), format!("this build reads format {}", storage_rocks::FORMAT));
        let refusal = ["has data format", expected.as_str(), WAY_FORWARD];
        let before = file_versions(&directory);
        cluster.node(1).program = PROGRAM.into();
        run(&mut cluster.command(1, &directory)).fails(1, &refusal);
        run(program(cluster.directory.path()).args(["recover", "--confirm"]).arg(&directory)).fails(1, &refusal);
        run(program(cluster.directory.path()).arg("inspect").arg(&directory)).fails(1, &refusal);
        assert_eq!(file_versions(&directory), before);

        let restored = cluster.directory.path().join("restored");
        restore(&backup, &restored, engine, 1).fails(1, &["format version", WAY_FORWARD]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an old build: make test-upgrade"]
async fn an_old_and_a_new_founder_refuse_each_other() {
    let mut cluster = Cluster::new("raft", 2, &[]);
    cluster.node(1).program = old_build();
    cluster.run_all();
    cluster.logged(1, "protocol version").await;
    cluster.logged(2, WAY_FORWARD).await;
    assert!([1, 2].into_iter().all(|id| !cluster.log_of(id).contains("cluster bootstrapped")));
}
