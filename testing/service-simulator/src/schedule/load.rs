//! The clients of a run. They start operations at random times, whether earlier operations have ended or not.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use consensus_api::{NodeId, SeededRandom};
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use kv_api::{Change, Expect};
use kv_client::http::{HttpClient, WatchRequest};
use kv_client::{ClientTls, TlsFiles};
use linearizability::Outcome;
use runtime::simulation::{Process, elapsed, spawn_local};
use runtime::task::{AbortOnDrop, JoinHandle};
use runtime::time::{Instant, sleep};

use super::clients::{AnyClient, Api, EtcdClient};
use super::history::{History, Operation, WatchedPut, put_of, value_of};
use super::plan::{Fault, Plan};
use super::{SECOND, leases, users};
use crate::peers::connection::exponential_us;
use crate::tcp::BALANCER;
use crate::{BoxError, Cluster, Port};

/// A program that uses HTTP or etcd's API tries each put this often. The native client retries by itself.
const ATTEMPTS: usize = 3;
/// This many consecutive operations share a key, which keeps the search for a linearization short.
const OPERATIONS_PER_KEY: usize = 8;
const PREFIX: &str = "k/";
const EPHEMERAL_KEY: &str = "ephemeral";

/// A task that runs until the end, or until it finds a violation.
type Monitor = JoinHandle<Result<Infallible, BoxError>>;

pub(super) struct Load {
    shared: Rc<Shared>,
    arrivals: Option<AbortOnDrop<()>>,
    monitors: Vec<Monitor>,
}

struct Shared {
    plan: Plan,
    history: Rc<History>,
    clients: Vec<(Process, AnyClient)>,
    puts_per_s: Cell<f64>,
    only_node: Cell<Option<NodeId>>,
    started: RefCell<Vec<JoinHandle<()>>>,
}

/// Connects the Rust clients, which share one host, and a client of etcd's API at each node.
async fn connect_all(cluster: &Rc<Cluster>, plan: Plan) -> Result<Vec<(Process, AnyClient)>, BoxError> {
    let (mut host, mut clients) = (cluster.tcp.host("clients"), Vec::new());
    host.is_outside = plan.has_balancer;
    let endpoints =
        |port: Port, is_balanced| if is_balanced { vec![port.at(BALANCER)] } else { cluster.addresses(port) };
    for number in 0..plan.users.max(3) {
        let (process, credentials) = (host.start_process(1), users::credentials(number, plan.users));
        let client = if number % 2 == 0 {
            let builder = cluster.client().endpoints(endpoints(Port::Native, plan.has_balancer));
            AnyClient::Native(process.spawn(builder.credentials(credentials).connect()).await??)
        } else {
            // The HTTP client learns no addresses.
            let endpoints = endpoints(Port::Http, plan.has_balancer || plan.fault == Fault::Moves);
            let client = match plan.users {
                0 => HttpClient::new(endpoints)?,
                _ => HttpClient::with_tls(endpoints, ClientTls::load(TlsFiles::in_dir(&cluster.admin_tls))?)?,
            };
            AnyClient::Http(client.with_credentials(credentials).into())
        };
        clients.push((process, client));
    }
    let etcd = |id| (Process::current(), AnyClient::Etcd(EtcdClient::new(cluster.clone(), id, plan.users > 0)));
    Ok(clients.into_iter().chain(cluster.ids().into_iter().map(etcd)).collect())
}

impl Load {
    /// Connects the clients, and starts their watches and leases.
    pub(super) async fn connect(cluster: &Rc<Cluster>, plan: Plan, history: &Rc<History>) -> Result<Load, BoxError> {
        let (clients, puts_per_s) = (connect_all(cluster, plan).await?, plan.puts_per_s().into());
        let shared = Rc::new(Shared {
            plan,
            history: history.clone(),
            clients,
            puts_per_s,
            only_node: None.into(),
            started: RefCell::default(),
        });
        let mut monitors = vec![spawn_local(time_elections(cluster.clone(), history.clone()))];
        for (number, (process, _)) in shared.clients.iter().enumerate() {
            monitors.extend(process.spawn(shared.clone().prepare(number)).await??);
        }
        let lease_client = || EtcdClient::new(cluster.clone(), NodeId(1), plan.users > 0);
        if let Fault::Overload(_) = plan.fault {
            monitors.push(spawn_local(leases::hold(cluster.clone(), lease_client())));
        } else if !plan.is_quiet {
            monitors.push(spawn_local(leases::abandon(cluster.clone(), lease_client())));
        }
        Ok(Load { shared, arrivals: None, monitors })
    }

    pub(super) fn clients(&self) -> usize {
        self.shared.clients.len()
    }

    pub(super) fn set_puts_per_s(&self, rate: f64) {
        self.shared.puts_per_s.set(rate);
    }

    /// Sends all operations to one node, or to all clients again.
    pub(super) fn set_quiet_except(&self, node: Option<NodeId>) {
        self.shared.only_node.set(node);
    }

    pub(super) fn start(&mut self) {
        self.arrivals = Some(spawn_local(self.shared.clone().arrive()).abort_on_drop());
    }

    /// Waits for the operations in progress.
    pub(super) async fn stop(&mut self) -> Result<(), BoxError> {
        self.arrivals = None;
        let ended = runtime::time::timeout(40 * SECOND, join_all(self.shared.started.take())).await;
        Ok(ended.map(drop).map_err(|_| "latency: an operation never ends")?)
    }

    /// Makes a last put, lets the watches deliver it, and returns what the monitors have found.
    pub(super) async fn write_last(self) -> Result<(), BoxError> {
        self.shared.execute(0, true, 0).await;
        if self.shared.clients[0]
            .1
            .get(EPHEMERAL_KEY.to_owned())
            .await
            .map_err(|(_, error)| format!("availability: {error}"))?
            .is_none()
        {
            return Err("sessions: a running client has lost its ephemeral key".into());
        }
        let is_behind = |(_, seen): &(Api, Vec<WatchedPut>)| {
            !seen.iter().any(|it| it.put + 1 == self.shared.history.operations.borrow().len())
        };
        let limit = Instant::now() + 5 * SECOND;
        while self.shared.history.watches.borrow().iter().any(is_behind) && Instant::now() < limit {
            sleep(SECOND / 10).await;
        }
        self.monitors.into_iter().filter_map(FutureExt::now_or_never).try_for_each(|ended| ended?.map(drop))
    }
}

/// Measures the elections, whose duration is random and no fault of a client.
async fn time_elections(cluster: Rc<Cluster>, history: Rc<History>) -> Result<Infallible, BoxError> {
    let (ids, mut served_at) = (cluster.ids(), Instant::now());
    loop {
        sleep(SECOND / 20).await;
        let leader = cluster.leader();
        let followers = ids.iter().filter(|id| cluster.status(**id).is_some_and(|it| it.engine.leader == leader));
        history.longest_election.update(|longest| longest.max(served_at.elapsed()));
        if leader.is_some() && 2 * followers.count() > ids.len() {
            served_at = Instant::now();
        }
    }
}

impl Shared {
    /// Logs a client in. The first three clients also watch, and the first has an ephemeral key and a watch that it never reads.
    async fn prepare(self: Rc<Self>, number: usize) -> Result<Vec<Monitor>, BoxError> {
        self.clients[number].1.get(EPHEMERAL_KEY.to_owned()).await.map_err(|(_, error)| error)?;
        let mut monitors = Vec::new();
        match &self.clients[number].1 {
            AnyClient::Native(client) if number < 3 => {
                let mut watch = client.watch(PREFIX, None).await?;
                monitors
                    .push(self.record(Api::Native, async move || Ok(Some(watch.next().await.ok_or("it has ended")??))));
                if number == 0 {
                    client.put_ephemeral(EPHEMERAL_KEY, "", Expect::Any).await?;
                    let unread = client.watch(PREFIX, None).await?;
                    monitors.push(spawn_local(std::future::pending().inspect(move |_| drop(unread))));
                    let idle = try_join_all(
                        (0..self.plan.idle_watches).map(|number| client.watch(format!("idle/{number}"), None)),
                    );
                    for mut watch in idle.await.map_err(|error| format!("watches: {error}"))? {
                        monitors.push(spawn_local(async move {
                            Err(format!("watches: an idle watch gets {:?}", watch.next().await).into())
                        }));
                    }
                }
            }
            AnyClient::Http(client) if number < 3 => {
                let mut watch =
                    client.watch(WatchRequest { prefix: PREFIX.into(), from: None, timeout: 10 * SECOND }).await?;
                // This watch reports an outage, and resumes with the next call.
                monitors.push(self.record(Api::Http, async move || Ok(watch.next().await.ok())));
            }
            _ => {}
        }
        Ok(monitors)
    }

    fn record(&self, api: Api, mut next: impl AsyncFnMut() -> Result<Option<Change>, BoxError> + 'static) -> Monitor {
        let (history, number) = (self.history.clone(), self.history.watches.borrow().len());
        history.watches.borrow_mut().push((api, Vec::new()));
        spawn_local(async move {
            loop {
                if let Some(Change { revision, item, .. }) =
                    next().await.map_err(|error| format!("watches: {error}"))?
                {
                    let put = item.map_or(usize::MAX, |item| put_of(&item.value));
                    history.watches.borrow_mut()[number].1.push(WatchedPut { revision, put, at: elapsed() });
                }
            }
        })
    }

    /// Starts operations at random clients. One in three is a get.
    async fn arrive(self: Rc<Self>) {
        let mut random = SeededRandom::new(runtime::random());
        loop {
            sleep(Duration::from_micros(exponential_us((1e6 / (1.5 * self.puts_per_s.get())) as u64, &mut random)))
                .await;
            let only =
                self.clients.iter().position(|(_, client)| Some(client.api()) == self.only_node.get().map(Api::Etcd));
            let (client, is_put) =
                (only.unwrap_or(random.below(self.clients.len() as u64) as usize), random.below(3) > 0);
            let task = self.clients[client].0.spawn(self.clone().execute_with_retries(client, is_put));
            self.started.borrow_mut().push(task);
        }
    }

    async fn execute_with_retries(self: Rc<Self>, client: usize, is_put: bool) {
        for attempt in 0..if is_put && self.clients[client].1.api() != Api::Native { ATTEMPTS } else { 1 } {
            if self.execute(client, is_put, attempt).await == Outcome::Ok {
                return;
            }
        }
    }

    async fn execute(&self, client: usize, is_put: bool, attempt: usize) -> Outcome {
        let (operations, connection) = (&self.history.operations, &self.clients[client].1);
        let (number, api, call) = (operations.borrow().len(), connection.api(), elapsed());
        let key = format!("{PREFIX}{}", number / OPERATIONS_PER_KEY);
        let (returned, outcome, found, error) = (call, Outcome::Ok, None, String::new());
        operations.borrow_mut().push(Operation {
            client,
            api,
            key: key.clone(),
            is_put,
            attempt,
            call,
            returned,
            outcome,
            found,
            error,
        });
        let outcome = match is_put {
            true => connection.put(key, value_of(number, self.plan.value_bytes())).await.map(|()| None),
            false => connection.get(key).await,
        };
        let operation = &mut operations.borrow_mut()[number];
        operation.returned = elapsed();
        match outcome {
            Ok(found) => operation.found = found.as_deref().map(put_of),
            Err(failure) => (operation.outcome, operation.error) = failure,
        }
        operation.outcome
    }
}
