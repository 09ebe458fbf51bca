//! `--init`, without which a deployed node bootstraps no cluster.

use std::fs;

use crate::certificates::with_certificates;
use crate::cli::{Ended, run};
use crate::harness::Cluster;

impl Cluster {
    /// Runs a node's command with `--init`.
    pub fn init(&self, id: u64) -> Ended {
        run(self.command(id, &self.data_dir(id)).arg("--init"))
    }
}

fn assert_refuses_a_blank_directory(cluster: &Cluster) {
    run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &["missing or blank", "--init"]);
    assert!(!cluster.data_dir(1).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_configuration_file_founds_one_cluster_for_each_init() {
    let mut cluster = Cluster::new("raft", 1, &[]);
    let file = cluster.directory.path().join("quorate.toml");
    cluster.node(1).environment.push(("QUORATE_CONFIG", file.clone().into()));
    fs::write(&file, "init = true").unwrap();
    run(&mut cluster.command(1, &cluster.data_dir(1))).fails(2, &["unknown field `init`"]);
    fs::write(&file, "").unwrap();
    assert_refuses_a_blank_directory(&cluster);

    cluster.init(1).ok();
    cluster.start_all().await;
    cluster.kill(1);
    cluster.init(1).fails(1, &["is not blank"]);
    cluster.start_all().await;
    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    assert_refuses_a_blank_directory(&cluster);
}

#[test]
fn a_node_with_certificates_founds_no_cluster_without_init() {
    let cluster = with_certificates("paxos", 1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    assert_refuses_a_blank_directory(&cluster);
}

#[test]
fn an_insecure_node_founds_no_cluster_without_init() {
    assert_refuses_a_blank_directory(&Cluster::new("quepaxa", 1, &["--insecure"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_of_a_new_volume_is_a_blank_data_directory() {
    let mut cluster = crate::harness::Cluster::new("raft", 1, &[]);
    std::fs::create_dir_all(cluster.data_dir(1).join("lost+found")).unwrap();
    cluster.start_all().await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
}
