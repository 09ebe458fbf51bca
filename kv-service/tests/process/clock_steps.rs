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

tests!(each_engine: [a_session_survives_steps_of_the_wall_clock]);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_warns_once_a_day_before_its_certificate_expires() {
    const HOUR_SECONDS: u64 = 3600;
    let mut cluster = PowerCluster::new("raft", 1, &[]);
    crate::certificates::cert(&cluster, "cluster --dir certs --days 40 1=a.example").ok();
    let certificates = cluster.directory.path().join("certs/node-1");
    cluster.node(1).environment.push(("QUORATE_TLS_DIR", certificates.into()));
    cluster.init(1).ok();
    let clock = Clock::at(cluster.directory.path().join("clock"));
    cluster.node(1).environment.push(clock.environment());
    cluster.start_all().await;
    let expires_unix_s = cluster.wait_until_up(1).await.certificate_expires_unix_s.unwrap();
    let left_s = expires_unix_s - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    for (hours_left, warnings) in [(30 * 24 + 12, 0), (30 * 24 - 6, 1), (30 * 24 - 18, 1), (29 * 24 - 6, 2)] {
        clock.set_offset((left_s - hours_left * HOUR_SECONDS).cast_signed()).unwrap();
        let count = || cluster.log_of(1).matches("the certificate or its CA expires within").count();
        crate::harness::wait_for("the node warns", async || (count() >= warnings).then_some(())).await;
        // The node checks once a second.
        tokio::time::sleep(std::time::Duration::from_millis(1200)).await;
        assert_eq!(count(), warnings, "{hours_left} hours before the expiry");
    }
}
