//! A member that restarts with another `--advertise`.

use crate::harness::{Cluster, free_port};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_address_is_listed_only_if_another_member_reaches_it() {
    let mut cluster = Cluster::start("raft", 2).await;
    let restart = |cluster: &mut Cluster, address: &str| {
        cluster.kill(2);
        cluster.node(2).flags = vec![format!("--advertise={address}")];
        cluster.run(2);
    };
    restart(&mut cluster, &format!("127.0.0.1:{}", free_port()));
    cluster.logged(2, "no member reaches this node").await;
    let members = cluster.http_client(&[1]).members().await.unwrap();
    assert_eq!((members.version, &members.members[1].address), (0, &cluster.address(2)));

    let name = format!("localhost:{}", cluster.nodes[&2].listen);
    restart(&mut cluster, &name);
    cluster.wait_for_members(1, "the name is listed", |members| members.members[1].address == name).await;
}
