//! The proposer's guarantees, in front of a model of a cluster with one queue, in virtual time.

#![allow(clippy::unwrap_used)]

mod gathering;

use std::sync::Arc;

use consensus_api::{OptionValue, SeededRandom, UNCOMMITTED_ENTRIES_MAX};
use runtime::simulation::{self, elapsed, spawn_local, wait_until};
use runtime::time::timeout;

use super::*;
use crate::throttle::WAIT_MAX;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
struct Model {
    /// The queue in which commands wait. [`Queue::Commit`] stands for a queue that nobody measures.
    queue: Queue,
    /// Whether a link's queue is in the sender's transport, and not in a router.
    is_in_sender: bool,
    /// The time for a command in the state machine, or for a kilobyte in any other queue.
    unit_time: Duration,
    /// The round trip at the start, and its growth in each second.
    round_trip: (Duration, Duration),
    /// When the cluster commits nothing.
    outage: std::ops::Range<Duration>,
    options: EngineOptions,
}

impl Model {
    /// Returns a cluster with a capacity of 100 commands of a kilobyte per second.
    fn limited_by(queue: Queue) -> Model {
        let (outage, options) = Default::default();
        Model {
            queue,
            is_in_sender: false,
            unit_time: 10 * MILLISECOND,
            round_trip: (MILLISECOND, Duration::ZERO),
            outage,
            options,
        }
    }

    fn unlimited(round_trip: Duration) -> Model {
        Model { unit_time: Duration::ZERO, round_trip: (round_trip, Duration::ZERO), ..Model::limited_by(Queue::Link) }
    }

    fn with(mut self, option: &consensus_api::EngineOption, value: OptionValue) -> Model {
        self.options.set(option, value);
        self
    }
}

struct Cluster {
    model: Model,
    proposer: Proposer<Cluster>,
    free_at: Mutex<Instant>,
    /// The start and the commands of each entry.
    entries: Mutex<Vec<(Duration, usize)>>,
}

impl Cluster {
    fn new(model: Model) -> Arc<Cluster> {
        let proposer = Proposer::new(&model.options, Limits::default());
        Arc::new(Cluster { model, proposer, free_at: Instant::now().into(), entries: Mutex::default() })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The command has waited so long for its entry, and that entry has taken so long.
    Applied {
        waited: Duration,
        in_flight: Duration,
    },
    Refused(Queue),
    Unknown,
}

impl Target for Cluster {
    /// The size and the time of the submission.
    type Command = (usize, Instant);
    type Reply = Outcome;
    type Key = ();
    type Size = ();

    const INITIAL_COMMANDS: usize = 4096;

    fn proposer(&self) -> &Proposer<Cluster> {
        &self.proposer
    }

    fn size_bytes((bytes, _): &(usize, Instant)) -> usize {
        *bytes
    }

    fn fits(&self, (): &mut (), _: &(usize, Instant)) -> bool {
        true
    }

    fn current_pressure(&self) -> Pressure {
        let wait_in =
            |queue| if queue == self.model.queue { *self.free_at.lock() - Instant::now() } else { Duration::ZERO };
        let routers = if self.model.is_in_sender { Duration::ZERO } else { wait_in(Queue::Link) };
        Pressure::new(wait_in(Queue::Disk), wait_in(Queue::Link), routers, wait_in(Queue::StateMachine))
    }

    async fn execute(
        &self,
        (): &(),
        commands: Vec<Self::Command>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, RequestError> {
        let (Model { queue, unit_time, round_trip, outage, .. }, now) = (&self.model, Instant::now());
        self.entries.lock().push((elapsed(), commands.len()));
        let work = |(bytes, _): &Self::Command| match queue {
            Queue::StateMachine => *unit_time,
            _ => *unit_time * *bytes as u32 / 1000,
        };
        let served_at = {
            let mut free_at = self.free_at.lock();
            *free_at = now.max(*free_at) + commands.iter().map(work).sum();
            *free_at
        };
        let applied_at = served_at + round_trip.0 + round_trip.1 * elapsed().as_secs() as u32;
        if applied_at > deadline || outage.contains(&elapsed()) {
            runtime::time::sleep_until(deadline).await;
            return Err(RequestError::Unknown { waited_ms: 0 });
        }
        runtime::time::sleep_until(applied_at).await;
        Ok(commands
            .iter()
            .map(|(_, since)| Outcome::Applied { waited: now - *since, in_flight: applied_at - now })
            .collect())
    }

    fn failed(&self, _: RequestError) -> Outcome {
        Outcome::Unknown
    }

    fn refused(&self, _: Self::Command, queue: Queue, _: Duration) -> Outcome {
        Outcome::Refused(queue)
    }
}

/// A client that starts writes at even intervals.
#[derive(Clone, Debug)]
struct Client {
    time: std::ops::Range<Duration>,
    writes: u32,
    commands: usize,
    bytes: usize,
    timeout: Duration,
    /// When a caller leaves, whatever its timeout says.
    patience: Duration,
    /// Whether each write is a flow, as with one connection per request.
    has_many_flows: bool,
    /// Whether the proposer can tell this client from the others. Otherwise their connections count as those of one client.
    is_distinct: bool,
    class: Class,
}

impl Client {
    /// Returns a client that writes a kilobyte at this rate for 20 s.
    fn at(rate_per_s: u32) -> Client {
        let (time, writes, class) = (Duration::ZERO..20 * SECOND, 20 * rate_per_s, Class::Normal);
        Client {
            time,
            writes,
            commands: 1,
            bytes: 1000,
            timeout: TIMEOUT,
            patience: 60 * SECOND,
            has_many_flows: false,
            is_distinct: false,
            class,
        }
    }

    /// Returns a client that starts all its writes within half a second.
    fn burst(start: Duration, writes: u32, bytes: usize) -> Client {
        Client { time: start..start + SECOND / 2, writes, bytes, ..Client::at(0) }
    }
}

/// The outcome of each command of a client, with the time of its end.
type History = Vec<(Duration, Outcome)>;

/// Returns the history of each client, and the entries.
fn run(model: &Model, clients: &[Client]) -> (Vec<History>, Vec<(Duration, usize)>) {
    simulation::run(1, async {
        let (start, cluster) = (Instant::now(), Cluster::new(model.clone()));
        let run_client = async |(client, id): (&Client, u64)| {
            let mut callers = Vec::new();
            for number in 0..client.writes {
                wait_until(start + client.time.start + (client.time.end - client.time.start) * number / client.writes)
                    .await;
                let connection = id << 32 | if client.has_many_flows { number.into() } else { 0 };
                let flow = Flow { client: if client.is_distinct { id + 1 } else { 0 }, connection };
                let (commands, deadline) =
                    (vec![(client.bytes, Instant::now()); client.commands], Instant::now() + client.timeout);
                let (cluster, write) =
                    (cluster.clone(), Write { commands, key: (), flow, class: client.class, deadline });
                callers.push(spawn_local(timeout(client.patience, async move {
                    Vec::from_iter(cluster.proposer.submit(&cluster, write).await.into_iter().map(|it| (elapsed(), it)))
                })));
            }
            join_all(callers).await.into_iter().flatten().flatten().flatten().collect()
        };
        let histories = join_all(clients.iter().zip(0..).map(&run_client)).await;
        (histories, cluster.entries.lock().clone())
    })
}

/// Returns the waits for an entry and in flight of the commands that were applied from `from` until `until`.
fn applied(history: &History, from: Duration, until: Duration) -> Vec<(Duration, Duration)> {
    let times = history.iter().filter(|(at, _)| (from..until).contains(at)).filter_map(|(_, outcome)| match outcome {
        Outcome::Applied { waited, in_flight } => Some((*waited, *in_flight)),
        _ => None,
    });
    times.collect()
}

/// Returns how many commands were applied without a wait for room. Timers round up to a millisecond.
fn undelayed(history: &History) -> usize {
    applied(history, Duration::ZERO, Duration::MAX)
        .iter()
        .filter(|(waited, _)| *waited <= WAIT_MAX + MILLISECOND)
        .count()
}

#[test]
fn an_overloaded_cluster_stays_busy_and_has_a_short_queue_even_if_callers_leave_early() {
    for queue in [Queue::Disk, Queue::Link, Queue::StateMachine] {
        for (rate_per_s, patience_ms, has_many_flows) in
            [(150, 5000, false), (400, 5000, true), (300, 500, false), (300, 500, true), (300, 2000, false)]
        {
            let client = Client { patience: patience_ms * MILLISECOND, has_many_flows, ..Client::at(rate_per_s) };
            let history = run(&Model::limited_by(queue), std::slice::from_ref(&client)).0.remove(0);
            let served = applied(&history, 10 * SECOND, 20 * SECOND);
            assert!(served.len() >= 975, "{} with {queue:?} and {client:?}", served.len());
            assert!(served.iter().all(|(_, in_flight)| *in_flight < 300 * MILLISECOND), "{queue:?}, {client:?}");
            assert!(
                history.iter().all(|(_, it)| matches!(it, Outcome::Applied { .. }) || *it == Outcome::Refused(queue))
            );
        }
    }
}

#[test]
fn a_queue_in_the_sender_may_be_longer_than_a_queue_in_a_router() {
    let [in_router, in_sender] = [false, true].map(|is_in_sender| {
        let history = run(&Model { is_in_sender, ..Model::limited_by(Queue::Link) }, &[Client::at(300)]).0.remove(0);
        let served = applied(&history, 10 * SECOND, 20 * SECOND);
        served.iter().map(|(_, in_flight)| *in_flight).sum::<Duration>() / served.len() as u32
    });
    assert!((in_router * 3 / 2..in_router * 5 / 2).contains(&in_sender), "{in_router:?} and {in_sender:?}");
}

#[test]
fn a_long_round_trip_is_no_overload_even_if_it_grows_or_exceeds_half_the_timeout() {
    for round_trip in [(1200, 0), (1, 200), (3000, 0)] {
        let round_trip = (round_trip.0 * MILLISECOND, round_trip.1 * MILLISECOND);
        let model = Model { round_trip, ..Model::limited_by(Queue::StateMachine) };
        assert_eq!(undelayed(&run(&model, &[Client::at(60)]).0[0]), 1200, "{round_trip:?}");
    }
}

#[test]
fn the_timeouts_of_an_impatient_client_delay_no_other_client() {
    let impatient = Client { timeout: 100 * MILLISECOND, ..Client::at(30) };
    let patient = Client { timeout: 900 * MILLISECOND, bytes: 50_000, ..Client::at(10) };
    let (histories, _) = run(&Model::unlimited(200 * MILLISECOND), &[impatient, patient]);
    assert!(histories[0].iter().all(|(_, outcome)| *outcome == Outcome::Unknown));
    assert_eq!(undelayed(&histories[1]), 200);
}

#[test]
fn an_outage_does_not_limit_a_later_burst() {
    let model = Model { outage: Duration::ZERO..5 * SECOND, ..Model::unlimited(600 * MILLISECOND) };
    let (histories, _) = run(&model, &[Client::burst(SECOND, 10, 100), Client::burst(8 * SECOND, 1000, 150)]);
    assert_eq!([undelayed(&histories[0]), undelayed(&histories[1])], [0, 1000]);
}

#[test]
fn an_overload_does_not_limit_a_later_burst() {
    let model = Model { unit_time: MILLISECOND / 10, ..Model::limited_by(Queue::Link) };
    let flood = Client { bytes: 100_000, ..Client::at(300) };
    let model = Model { round_trip: (600 * MILLISECOND, Duration::ZERO), ..model };
    assert_eq!(undelayed(&run(&model, &[flood, Client::burst(26 * SECOND, 1000, 150)]).0[1]), 1000);
}

#[test]
fn a_quiet_client_passes_a_flood_of_one_flow_or_of_many() {
    for (queue, has_many_flows) in [(Queue::Link, false), (Queue::Link, true), (Queue::StateMachine, false)] {
        let flood = Client { has_many_flows, ..Client::at(400) };
        let quiet = Client { bytes: if has_many_flows { 10 } else { 1000 }, ..Client::at(5) };
        let served = applied(&run(&Model::limited_by(queue), &[flood, quiet]).0[1], Duration::ZERO, Duration::MAX);
        assert_eq!(served.len(), 100, "{queue:?}, {has_many_flows}");
    }
}

/// The large write closes the window for 1.5 s, as a change of the leader may.
#[test]
fn a_quiet_client_passes_a_flood_after_a_stall() {
    let stall = Client { class: Class::Urgent, ..Client::burst(10 * SECOND, 1, 150_000) };
    let clients = [Client::at(150), Client { bytes: 10, ..Client::at(5) }, stall];
    assert_eq!(applied(&run(&Model::limited_by(Queue::Link), &clients).0[1], Duration::ZERO, Duration::MAX).len(), 100);
}

#[test]
fn a_flow_that_keeps_its_connection_gets_an_equal_share_beside_new_flows() {
    let flood = Client { has_many_flows: true, ..Client::at(300) };
    let served =
        applied(&run(&Model::limited_by(Queue::Link), &[flood, Client::at(100)]).0[1], 10 * SECOND, 20 * SECOND);
    // About 600 flows wait at any time, and 1,000 writes are served.
    assert!(served.len() >= 1000 / 600, "{}", served.len());
}

#[test]
fn clients_get_equal_shares_however_many_connections_they_open() {
    for seed in 0..8 {
        let mut random = SeededRandom::new(seed);
        let (model, mut clients, capacity_per_s) = draw(&mut random, 3.0);
        clients.push(Client { has_many_flows: !clients[0].has_many_flows, ..clients[0].clone() });
        clients.iter_mut().for_each(|client| client.is_distinct = true);
        for history in run(&model, &clients).0 {
            let (served, share) =
                (applied(&history, 10 * SECOND, 20 * SECOND).len(), 10 * capacity_per_s as usize / clients.len());
            assert!(served >= share * 8 / 10, "seed {seed}: {served} of {share}");
        }
    }
}

#[test]
fn an_urgent_write_passes_a_closed_window() {
    let urgent = Client { class: Class::Urgent, bytes: 10, ..Client::at(5) };
    assert_eq!(undelayed(&run(&Model::limited_by(Queue::Link), &[Client::at(400), urgent]).0[1]), 100);
}

#[test]
fn a_write_that_exceeds_the_window_is_divided_and_gets_all_its_replies() {
    let group = Client { commands: 200, ..Client::burst(10 * SECOND, 1, 1000) };
    let (histories, entries) = run(&Model::limited_by(Queue::StateMachine), &[Client::at(300), group]);
    let served = applied(&histories[1], Duration::ZERO, Duration::MAX).len();
    assert!(histories[1].len() == 200 && (20..200).contains(&served), "{served}");
    assert!(entries.iter().all(|(at, commands)| *at < 5 * SECOND || *commands < 10));
}

#[test]
fn timeouts_limit_a_queue_that_nobody_measures() {
    let model = Model::limited_by(Queue::Commit);
    let client = Client { time: Duration::ZERO..60 * SECOND, writes: 18_000, ..Client::at(0) };
    let served = applied(&run(&model, &[client]).0[0], 20 * SECOND, 60 * SECOND).len();
    assert!(served >= 1000, "{served}");
}

#[test]
fn without_its_options_the_proposer_keeps_only_the_limits_of_the_engine() {
    let off = OptionValue::Bool(false);
    let model = Model::limited_by(Queue::Link).with(&ADMISSION, off).with(&SHARED_ENTRIES, off);
    let client = [Client { commands: 4, ..Client::burst(Duration::ZERO, 100, 1000) }];
    let (histories, entries) = run(&model, &client);
    assert_eq!((undelayed(&histories[0]), entries.len()), (400, 400));
    let (histories, _) = run(&model.with(&UNCOMMITTED_ENTRIES_MAX, OptionValue::Number(3)), &client);
    let served = applied(&histories[0], Duration::ZERO, Duration::MAX);
    assert!(served.len() > 250 && served.iter().all(|(_, in_flight)| *in_flight <= 31 * MILLISECOND));
}

/// Draws a cluster, and clients that offer `load` times its capacity together. Returns that capacity in commands per second.
fn draw(random: &mut SeededRandom, load: f64) -> (Model, Vec<Client>, u32) {
    let queue = [Queue::Disk, Queue::Link, Queue::StateMachine][random.below(3) as usize];
    let (capacity_per_s, bytes) = (40 + random.below(200) as u32, 200 << random.below(4));
    let command_time = SECOND / capacity_per_s;
    let unit_time = if queue == Queue::StateMachine { command_time } else { command_time * 1000 / bytes };
    let round_trip = (MILLISECOND * (1 << random.below(10)), Duration::ZERO);
    let flows = 1 + random.below(5);
    let client = |_| Client {
        bytes: bytes as usize,
        timeout: SECOND * (3 + random.below(6) as u32),
        has_many_flows: random.below(3) == 0,
        ..Client::at((load * f64::from(capacity_per_s) / flows as f64) as u32)
    };
    let (clients, is_in_sender) = ((0..flows).map(client).collect(), random.below(2) == 0);
    (Model { unit_time, round_trip, is_in_sender, ..Model::limited_by(queue) }, clients, capacity_per_s)
}

#[test]
fn below_half_of_the_capacity_no_write_is_delayed_or_refused() {
    for seed in 0..16 {
        let (model, mut clients, _) = draw(&mut SeededRandom::new(seed), 0.45);
        clients.push(Client { timeout: model.round_trip.0 / 2 + 2 * WAIT_MAX, bytes: 10, ..Client::at(2) });
        let (histories, _) = run(&model, &clients);
        assert!(histories.iter().flatten().all(|(_, outcome)| !matches!(outcome, Outcome::Refused(_))), "seed {seed}");
        for (client, history) in clients.iter().zip(&histories).rev().skip(1) {
            assert_eq!(undelayed(history), client.writes as usize, "seed {seed}: {model:?}");
        }
    }
}

#[test]
fn at_three_times_the_capacity_the_goodput_holds_and_a_quiet_client_is_served() {
    for seed in 0..8 {
        let (model, mut clients, capacity_per_s) = draw(&mut SeededRandom::new(seed), 3.0);
        clients.push(Client { time: 10 * SECOND..20 * SECOND, bytes: 10, ..Client::at(1) });
        let (histories, _) = run(&model, &clients);
        let served: usize = histories.iter().map(|history| applied(history, 10 * SECOND, 20 * SECOND).len()).sum();
        assert!(served >= 9 * capacity_per_s as usize, "seed {seed}: {served} of {capacity_per_s}/s with {model:?}");
        let quiet = applied(histories.last().unwrap(), Duration::ZERO, Duration::MAX).len();
        assert!(quiet >= 19, "seed {seed}: {quiet} with {model:?}");
    }
}
