//! A node whose wall clock steps.

use power_loss::Clock;

use crate::power_cluster::PowerCluster;

async fn a_session_survives_steps_of_the_wall_clock(engine: &'static str) {
    const DAY_SECONDS: i64 = 86_400;
    let mut cluster = PowerCluster::new(engine, 1, &[]);
    let clock = Clock::at(cluster.directory.path().join("clock"));
    cluster.node(1).environment.push(clock.environment());
    cluster.start_all().await;
    let client = cluster.client(&[1]).await;
    client.put_ephemeral("mine", "v", Default::default()).await.unwrap();
    let mut dates = Vec::new();
    for days in [2, -2] {
        clock.set_offset(days * DAY_SECONDS).unwrap();
        client.put("a", "v").await.unwrap();
        let mark = cluster.mark(1);
        cluster.http_client(&[1]).snapshot().await.unwrap();
        dates.push(cluster.line(&[mark], "snapshot taken").await[..10].to_owned());
        assert!(client.get("mine").await.unwrap().is_some());
    }
    assert!(dates[1] < dates[0], "the node's clock did not go back: {dates:?}");
}

with_each_engine!(a_session_survives_steps_of_the_wall_clock);
