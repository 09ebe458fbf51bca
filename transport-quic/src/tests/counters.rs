use super::*;
use crate::TransportCounts;

fn lane(counts: &TransportCounts, lane: Lane) -> crate::LaneCounts {
    counts.lanes[lane as usize]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_counted_once_and_wire_counts_survive_the_connection() {
    let cluster = TestCluster::new(2);
    let (one, two) = (cluster.start(1).await, cluster.start(2).await);
    reach(&one, NodeId(2), &two).await;
    assert_eq!(lane(&one.counts(), Lane::Requests), crate::LaneCounts::default());
    for _ in 0..10 {
        one.send(NodeId(2), Lane::Requests, Bytes::from_static(b"seven b"));
    }
    let mut batch = Vec::new();
    let requests = |batch: &[Incoming]| batch.iter().filter(|message| message.lane == Lane::Requests).count();
    while requests(&batch) < 10 {
        assert!(within(two.receive(&mut batch)).await);
    }
    let (sent, received) = (lane(&one.counts(), Lane::Requests), lane(&two.counts(), Lane::Requests));
    assert_eq!((sent.sent_messages, sent.sent_bytes, sent.received_messages), (10, 70, 0));
    assert_eq!((received.received_messages, received.received_bytes, received.sent_messages), (10, 70, 0));

    let open = one.counts().wire;
    assert!(open.sent_bytes > 70 && open.sent_datagrams > 0, "{open:?}");
    one.close().await;
    let closed = one.counts().wire;
    assert!(closed.sent_bytes >= open.sent_bytes && closed.sent_datagrams >= open.sent_datagrams, "{closed:?}");
}

#[tokio::test]
async fn large_messages_use_large_datagrams_on_loopback() {
    let cluster = TestCluster::new(2);
    let (one, two) = (cluster.start(1).await, cluster.start(2).await);
    reach(&one, NodeId(2), &two).await;
    let payload = Bytes::from(vec![7; 1 << 20]);
    // The first messages may be sent before the search for the path's MTU has finished.
    within(async {
        loop {
            let before = one.counts().wire.sent_datagrams;
            one.send(NodeId(2), Lane::Requests, payload.clone());
            let mut batch: Vec<Incoming> = Vec::new();
            while !batch.iter().any(|message| message.payload == payload) {
                assert!(two.receive(&mut batch).await);
            }
            // Datagrams of Ethernet's usual size would number more than 700.
            if one.counts().wire.sent_datagrams - before < 250 {
                break;
            }
        }
    })
    .await;
}
