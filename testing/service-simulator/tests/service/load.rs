//! A cluster with room delays and refuses nothing, and a flood starves no other client, through every API.

use std::time::Duration;

use bytes::Bytes;
use consensus_api::{NodeId, SeededRandom};
use engine_core::ProtocolEngine;
use engine_kit::{Kit, Rules};
use etcd_proto::{PutRequest, PutResponse};
use futures_util::future::join_all;
use kv_cli::grpc::{Channel, Method};
use kv_client::{Client, HttpClient, WriteOptions};
use runtime::time::{Instant, sleep};
use service_simulator::peers::Path;
use service_simulator::{Cluster, Costs, Port};

use crate::{SECOND, etcd, http, put, start};

const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Api {
    Native,
    Http,
    Etcd,
}

const APIS: [Api; 3] = [Api::Native, Api::Http, Api::Etcd];

enum AnyClient {
    Native(Client),
    Http(Box<HttpClient>),
    Etcd(Channel),
}

impl AnyClient {
    /// Connects to one node, and writes once, which opens the native client's session.
    async fn connect(api: Api, cluster: &Cluster, id: NodeId) -> AnyClient {
        let client = match api {
            Api::Native => {
                let builder = cluster.client().endpoints([cluster.address(id, Port::Native)]).follow_leader(false);
                AnyClient::Native(builder.connect().await.unwrap())
            }
            Api::Http => AnyClient::Http(http(cluster, &[id]).into()),
            Api::Etcd => AnyClient::Etcd(etcd(cluster, id).await),
        };
        client.put(1).await.unwrap();
        client
    }

    /// Returns the latency.
    async fn put(&self, bytes: usize) -> Result<Duration, String> {
        let (value, since) = (Bytes::from(vec![0; bytes]), Instant::now());
        match self {
            AnyClient::Native(client) => client.put("k", value).await.map(drop).map_err(|it| it.to_string())?,
            AnyClient::Http(client) => {
                client.put(b"k", value, WriteOptions::default()).await.map(drop).map_err(|it| it.to_string())?
            }
            AnyClient::Etcd(channel) => {
                let request = PutRequest { key: "k".into(), value, ..PutRequest::default() };
                channel.unary::<PutResponse>(Method::Put, &request).await.map(drop).map_err(|it| it.to_string())?
            }
        }
        Ok(since.elapsed())
    }

    /// Starts `count` puts at even intervals within `time`.
    async fn offer(&self, count: u32, time: Duration, bytes: usize) -> Vec<Result<Duration, String>> {
        let delayed = |number| async move {
            sleep(time * number / count).await;
            self.put(bytes).await
        };
        join_all((0..count).map(delayed)).await
    }
}

/// Starts a cluster whose leader stays where it is, with these links.
async fn start_with_links(engine: &str, one_way: Duration, bytes_per_second: Option<u64>) -> (Cluster, [NodeId; 3]) {
    let cluster = crate::with_flag(engine, "--engine-option=replace-slow-leader=false");
    let ids = crate::leader_first(&cluster).await;
    cluster.set_paths(|_, _, lan| Path { delay_us: one_way.as_micros() as u64, bytes_per_second, ..lan });
    sleep(3 * SECOND).await;
    (cluster, ids)
}

fn assert_within(limit: Duration, outcomes: &[Result<Duration, String>], case: impl std::fmt::Debug) {
    let late = outcomes.iter().filter(|outcome| !outcome.as_ref().is_ok_and(|latency| *latency <= limit));
    assert_eq!(late.clone().next(), None, "{} of {} exceed {limit:?}: {case:?}", late.count(), outcomes.len());
}

/// A put needs a round trip to the leader and one to a quorum, and may wait for a running sync. The margin is for sharing an
/// entry, for the slowest syncs, and for the client's own link.
async fn below_half_of_the_capacity_a_put_takes_only_what_its_protocol_needs(engine: &str) {
    const MARGIN: Duration = Duration::from_millis(25);
    for seed in 0..9 {
        let mut random = SeededRandom::new(seed);
        let (one_way, sync) = (MILLISECOND * (1 << random.below(7)), MILLISECOND * (1 << random.below(7)));
        let (puts_per_s, bytes) = (20 << random.below(3), 100 << random.below(5));
        let bytes_per_second = (bytes + 300) * u64::from(puts_per_s) * 5 / 2;
        let (cluster, ids) = start_with_links(engine, one_way, Some(bytes_per_second)).await;
        ids.iter().for_each(|id| cluster.change_costs(*id, |costs| costs.disk_delay = sync));
        let (api, is_at_leader) = (APIS[seed as usize % 3], random.below(2) == 0);
        let client = AnyClient::connect(api, &cluster, ids[usize::from(!is_at_leader)]).await;
        sleep(2 * SECOND).await;
        let hops = if is_at_leader { 1 } else { 2 };
        let limit = 2 * hops * one_way + 2 * sync + hops * SECOND / puts_per_s + MARGIN;
        assert_within(limit, &client.offer(3 * puts_per_s, 3 * SECOND, bytes as usize).await, (seed, api));
    }
}

/// The kit's protocols differ in their rounds and in the copies of a value, so a run without admission shows what each needs.
async fn slowest_put_of_all_nodes(engine: &str, seed: u64, has_admission: bool) -> Duration {
    let mut random = SeededRandom::new(seed);
    let (one_way, sync) = (MILLISECOND * (1 << random.below(7)), MILLISECOND * (1 << random.below(6)));
    let (puts_per_s, bytes) = (2 << random.below(3), 1000 << random.below(5));
    let options = ["replace-slow-leader=false".to_owned(), format!("admission={has_admission}")];
    let flags =
        options.map(|option| format!("--engine-option={option}")).into_iter().chain([format!("--engine={engine}")]);
    let cluster = Cluster::new(vec![flags.collect(); 3], 3, &Costs::typical()).unwrap();
    let ids = crate::leader_first(&cluster).await;
    // A link may carry the values of all three nodes twice.
    let bytes_per_second = Some((bytes + 1000) * u64::from(puts_per_s) * 6 * 5 / 2);
    cluster.set_paths(|_, _, lan| Path { delay_us: one_way.as_micros() as u64, bytes_per_second, ..lan });
    ids.iter().for_each(|id| cluster.change_costs(*id, |costs| costs.disk_delay = sync));
    let clients = join_all(ids.into_iter().zip(APIS).map(|(id, api)| AnyClient::connect(api, &cluster, id))).await;
    sleep(3 * SECOND).await;
    let offers = clients.iter().zip(0..).map(async |(client, turn)| {
        sleep(SECOND * turn / (3 * puts_per_s)).await;
        client.offer(3 * puts_per_s, 3 * SECOND, bytes as usize).await
    });
    join_all(offers).await.into_iter().flatten().map(Result::unwrap).max().unwrap()
}

fn assert_admission_delays_no_put<R: Rules>() {
    kv_service::engines::add::<ProtocolEngine<Kit<R>>>();
    for seed in 0..4 {
        let [with, without] = [true, false].map(|has_admission| {
            runtime::simulation::run(seed, slowest_put_of_all_nodes(R::INFO.name.as_str(), seed, has_admission))
        });
        assert!(with <= without + MILLISECOND, "seed {seed}: {with:?} with admission, and {without:?} without");
    }
}

#[test]
fn below_half_of_the_capacity_admission_delays_no_put_of_the_kits_engines() {
    assert_admission_delays_no_put::<kit_engines::MultiPaxos>();
    assert_admission_delays_no_put::<kit_engines::Mencius>();
    assert_admission_delays_no_put::<kit_engines::FastPaxos>();
    assert_admission_delays_no_put::<kit_engines::PigPaxos>();
}

async fn one_client_with_many_puts_in_flight_waits_for_one_round_trip(engine: &str) {
    let (cluster, [leader, ..]) = start_with_links(engine, 100 * MILLISECOND, None).await;
    for api in APIS {
        let client = AnyClient::connect(api, &cluster, leader).await;
        assert_within(215 * MILLISECOND, &client.offer(400, 2 * SECOND, 100).await, api);
    }
}

async fn an_impatient_client_delays_no_other_client(engine: &str) {
    let (cluster, [leader, ..]) = start_with_links(engine, 100 * MILLISECOND, None).await;
    let (impatient, patient) = (http(&cluster, &[leader]), AnyClient::connect(Api::Http, &cluster, leader).await);
    let time_out = async {
        for _ in 0..24 {
            let options = WriteOptions { timeout: 100 * MILLISECOND, ..WriteOptions::default() };
            impatient.put(b"k", "v".into(), options).await.unwrap_err();
            sleep(SECOND / 5).await;
        }
    };
    let ((), outcomes) = tokio::join!(biased; time_out, patient.offer(80, 8 * SECOND, 1));
    assert_within(215 * MILLISECOND, &outcomes, ());
}

async fn a_timeout_during_a_cut_does_not_limit_a_later_burst(engine: &str) {
    let (cluster, [_, follower, _]) = start(engine).await;
    cluster.isolate(&[follower]);
    put(&cluster, follower, "lost").await.unwrap_err();
    cluster.set_paths(|_, _, lan| Path { delay_us: 100_000, ..lan });
    sleep(4 * SECOND).await;
    let client = AnyClient::connect(Api::Http, &cluster, follower).await;
    assert_within(420 * MILLISECOND, &client.offer(1000, SECOND / 2, 100).await, ());
}

/// The links carry 30 of the 150 large puts per second.
async fn a_quiet_client_is_served_beside_a_flood(engine: &str) {
    for flooding_api in APIS {
        let (cluster, [leader, ..]) = start_with_links(engine, MILLISECOND, Some(500_000)).await;
        let flood = AnyClient::connect(flooding_api, &cluster, leader).await;
        let quiet = APIS.map(async |api| {
            let client = AnyClient::connect(api, &cluster, leader).await;
            sleep(3 * SECOND).await;
            assert_within(SECOND, &client.offer(20, 4 * SECOND, 1).await, (flooding_api, api));
        });
        let (outcomes, _) = tokio::join!(biased; flood.offer(1050, 7 * SECOND, 16_000), join_all(quiet));
        assert!(outcomes.iter().flatten().count() >= 7 * 30 * 8 / 10, "{flooding_api:?}");
        assert!(cluster.node(leader).unwrap().metrics().lines().any(|line| {
            line.starts_with("quorate_refused_commands_total{queue=\"link\"}") && !line.ends_with(" 0")
        }));
    }
}

/// The links carry 30 of the 120 large puts per second. HTTP needs a connection for each put that waits.
async fn floods_of_all_apis_get_equal_shares(engine: &str) {
    let (cluster, [leader, ..]) = start_with_links(engine, MILLISECOND, Some(500_000)).await;
    let floods = APIS.map(async |api| {
        let outcomes = AnyClient::connect(api, &cluster, leader).await.offer(400, 10 * SECOND, 16_000).await;
        outcomes.iter().flatten().count()
    });
    let served = join_all(floods).await;
    assert!(served.iter().all(|served| *served >= 10 * 30 / 3 * 8 / 10), "{served:?} for {APIS:?}");
}

with_each_engine!(
    floods_of_all_apis_get_equal_shares,
    a_quiet_client_is_served_beside_a_flood,
    a_timeout_during_a_cut_does_not_limit_a_later_burst,
    an_impatient_client_delays_no_other_client,
    below_half_of_the_capacity_a_put_takes_only_what_its_protocol_needs,
    one_client_with_many_puts_in_flight_waits_for_one_round_trip,
);
