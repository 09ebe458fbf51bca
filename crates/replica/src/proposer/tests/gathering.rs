//! The proposer gathers the writes of a closed loop, and delays no other load.

use super::*;

const MICROSECOND: Duration = Duration::from_micros(1);

fn cluster(gathers: bool) -> Arc<Cluster> {
    Cluster::new(Model::unlimited(MILLISECOND).with(&GATHERING, OptionValue::Bool(gathers)))
}

/// Returns how long a write has waited for its entry.
async fn write(cluster: &Arc<Cluster>, class: Class) -> Duration {
    let (commands, deadline) = (vec![(100, Instant::now())], Instant::now() + TIMEOUT);
    let write = Write { commands, key: (), flow: Flow::default(), class, deadline };
    let Outcome::Applied { waited, .. } = cluster.proposer.submit(cluster, write).await[0] else {
        panic!("not applied")
    };
    waited
}

/// Runs clients that each write 1,000 times, and pause for up to `pause_max` before each write. Returns the waits.
async fn closed_loop(cluster: &Arc<Cluster>, clients: u64, pause_max: Duration) -> Vec<Duration> {
    let client = |seed| {
        let cluster = cluster.clone();
        spawn_local(async move {
            let (mut random, mut waits) = (SeededRandom::new(seed), Vec::new());
            for _ in 0..1000 {
                wait_until(Instant::now() + pause_max * random.below(1000) as u32 / 1000).await;
                waits.push(write(&cluster, Class::Normal).await);
            }
            waits
        })
    };
    join_all((0..clients).map(client)).await.into_iter().flatten().flatten().collect()
}

/// Runs 30,000 writes with random gaps of this mean, or with even gaps. Returns the waits.
async fn open_loop(cluster: &Arc<Cluster>, gap: Duration, seed: Option<u64>) -> Vec<Duration> {
    let (mut random, mut due, mut writes) = (seed.map(SeededRandom::new), Instant::now(), Vec::new());
    for _ in 0..30_000 {
        due += gap.mul_f64(random.as_mut().map_or(1.0, |random| -((random.below(1000) + 1) as f64 / 1000.0).ln()));
        wait_until(due).await;
        let cluster = cluster.clone();
        writes.push(spawn_local(async move { write(&cluster, Class::Normal).await }));
    }
    join_all(writes).await.into_iter().flatten().collect()
}

/// Asserts that gathering raises neither the median nor the 99th percentile of the waits by more than 100 µs.
fn assert_no_cost(name: &str, load: impl AsyncFn(&Arc<Cluster>) -> Vec<Duration>) {
    let [without, with] = [false, true].map(|gathers| {
        let mut waits = simulation::run(1, async { load(&cluster(gathers)).await });
        waits.sort_unstable();
        [50, 99].map(|percent| waits[waits.len() * percent / 100])
    });
    let is_close = with.iter().zip(without).all(|(with, without)| *with <= without + 100 * MICROSECOND);
    assert!(is_close, "{name}: {with:?} against {without:?}");
}

#[test]
fn clients_that_return_at_once_share_one_round() {
    for clients in [2, 5, 16, 32] {
        let [without, with] = [false, true].map(|gathers| {
            simulation::run(1, async {
                let cluster = cluster(gathers);
                closed_loop(&cluster, clients, 200 * MICROSECOND).await;
                cluster.entries.lock().iter().filter(|(_, commands)| *commands as u64 == clients).count()
            })
        });
        assert!(with >= 450 && without < 50, "{clients} clients: {with} full rounds against {without}");
    }
}

#[test]
fn a_lone_client_never_waits_and_after_a_crowd_it_waits_once() {
    simulation::run(1, async {
        let cluster = cluster(true);
        for (crowd, delayed_max) in [(1, 0), (1, 0), (16, 1)] {
            closed_loop(&cluster, crowd, Duration::ZERO).await;
            let waits = closed_loop(&cluster, 1, 200 * MICROSECOND).await;
            assert!(waits.iter().filter(|wait| !wait.is_zero()).count() <= delayed_max, "after {crowd} clients");
        }
    });
}

#[test]
fn an_open_loop_and_slow_clients_wait_no_longer_than_without_gathering() {
    // Rounds end with the ticks of the timers. With a gap that divides their period, any disturbance would shift all later waits.
    for gap_us in [31, 103, 409, 2017] {
        for seed in [None, Some(gap_us.into())] {
            let load = async |cluster: &Arc<Cluster>| open_loop(cluster, gap_us * MICROSECOND, seed).await;
            assert_no_cost(&format!("gaps of {gap_us} µs, seed {seed:?}"), load);
        }
    }
    assert_no_cost("slow clients", async |cluster| closed_loop(cluster, 16, 20 * MILLISECOND).await);
}

#[test]
fn the_misses_of_an_earlier_load_do_not_count_after_an_idle_time() {
    simulation::run(1, async {
        let cluster = cluster(true);
        for _ in 0..3 {
            closed_loop(&cluster, 2, 20 * MILLISECOND).await;
        }
        sleep(SECOND).await;
        closed_loop(&cluster, 2, 200 * MICROSECOND).await;
        assert!(cluster.entries.lock().iter().rev().take(100).all(|(_, commands)| *commands == 2));
    });
}

#[test]
fn an_urgent_write_ends_the_wait() {
    simulation::run(1, async {
        let cluster = cluster(true);
        closed_loop(&cluster, 16, Duration::ZERO).await;
        let urgent = async {
            wait_until(Instant::now() + 100 * MICROSECOND).await;
            write(&cluster, Class::Urgent).await
        };
        assert_eq!(tokio::join!(write(&cluster, Class::Normal), urgent), (100 * MICROSECOND, Duration::ZERO));
    });
}
