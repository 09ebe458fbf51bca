//! The command `members priority`. The service simulator tests its effect with each engine.

use crate::cli::run;
use crate::harness::{Cluster, QUICK_ELECTIONS};

async fn leadership_moves_to_the_preferred_node_and_returns_after_its_restart(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &QUICK_ELECTIONS).await;
    let preferred = cluster.others(cluster.leader().await)[0];
    let (id, others) = (preferred.to_string(), cluster.others(preferred));
    let result = run(&mut cluster.kv_at(&others, &["members", "priority", &id, "7"])).ok();
    assert!(result.contains(&format!("node {id} has priority 7")), "{result}");
    cluster.wait_for_status(preferred, "the preferred node leads", |status| status.leader_id == Some(preferred)).await;
    let table = run(&mut cluster.kv_at(&[preferred], &["members"])).ok();
    assert!(table.lines().any(|line| line.starts_with(&id) && line.trim_end().ends_with(" 7")), "{table}");

    cluster.kill(preferred);
    cluster.http_client(&others).put_until_ok("k", "v").await;
    cluster.run(preferred);
    cluster.wait_for_status(preferred, "it leads again", |status| status.leader_id == Some(preferred)).await;
    assert_eq!(cluster.http_client(&[preferred]).get("k").await.unwrap().as_deref(), Some("v"));
}

tests!(paxos: [leadership_moves_to_the_preferred_node_and_returns_after_its_restart]);
