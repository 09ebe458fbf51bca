//! `kv-service cluster`: a local cluster in the foreground, one child process per node.
//!
//! A node stops when its standard input closes (see [`kv_cli::stop`]). On Ctrl-C this process closes every node's
//! input, and the kernel does so if this process is killed. Each child has its own process group, so that Ctrl-C
//! reaches only this process. A node that exits is restarted only on request (see [`control`]), so that the user can
//! watch how the others react.
//!
//! With `--relay` the nodes connect through a relay in this process; see [`relay`].

mod control;
mod node_flags;
mod nodes;
mod ports;
mod processes;
mod relay;
mod welcome;

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anstyle::AnsiColor;
use clap::Args;
use kv_cli::commands::output::paint;
use kv_cli::stop::Stop;
use kv_relay::Relay;
use tokio::sync::mpsc;

use crate::engines;
use crate::error::ServiceError;
use crate::store::{self, StoreKind};
use control::{Action, Outcome, Request};
use node_flags::NodeFlags;
use nodes::Nodes;
use processes::{Output, OutputSender, Process};

/// How long a node may take to stop before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The HTTP port of a node is this much higher than its peer port.
const HTTP_OFFSET: u16 = 1000;
const BASE_PORT_DEFAULT: u16 = 7000;
/// The maximum number of lines queued for a slow terminal. When the queue is full, the nodes' output pipes fill up.
const LINES_WAITING_MAX: usize = 1024;

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// The consensus engine
    #[arg(long, env = "QUORATE_ENGINE", value_name = "ENGINE", required = true)]
    engine: Option<String>,
    /// The number of nodes of a new cluster; one whose data is found starts its current members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Keep data on disk, or in memory until the cluster stops [default: disk]
    #[arg(long, env = "QUORATE_STORE", value_name = "disk|memory", value_parser = StoreKind::parse)]
    store: Option<StoreKind>,
    /// The directory for all nodes' data [default: ./quorate-cluster, in a folder for this engine and size]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Node i of a new cluster listens for peers on this port plus i, and for HTTP 1000 higher
    #[arg(
        long,
        value_name = "PORT",
        default_value_t = BASE_PORT_DEFAULT,
        value_parser = clap::value_parser!(u16).range(1..=64_000)
    )]
    base_port: u16,
    /// Do not serve etcd's API. Otherwise a node serves it 60 above its HTTP port, or the node with peer port 7001 on 2379
    #[arg(long)]
    no_etcd: bool,
    /// Connect the nodes through a relay that can delay, drop and cut (see 'kv-service relay')
    #[arg(long)]
    relay: bool,
    /// The seed of the relay's losses and delays
    #[arg(long, value_name = "NUMBER", default_value_t = 1, requires = "relay")]
    relay_seed: u64,
    /// Write the list of commands and the nodes' logs to this file, which is replaced, and print only a short welcome
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    node_flags: NodeFlags,
}

impl ClusterArgs {
    /// Returns the value of `--engine`, which is missing only with an [`Action`].
    fn engine(&self) -> &str {
        self.engine.as_deref().unwrap_or_default()
    }

    /// Returns the directory of all nodes' data, or `None` if the data is in memory. A data directory belongs to one
    /// engine and one cluster, so by default each combination of engine and size has its own directory.
    fn directory(&self) -> Option<PathBuf> {
        let default = || Path::new("quorate-cluster").join(format!("{}-{}", self.engine(), self.nodes));
        let directory = self.dir.clone().unwrap_or_else(default);
        // Make the path absolute, so that the printed commands work in any directory.
        (!self.is_volatile()).then(|| std::path::absolute(&directory).unwrap_or(directory))
    }

    fn is_volatile(&self) -> bool {
        self.store.unwrap_or_default().is_volatile()
    }
}

/// A local cluster whose nodes have been started.
struct Cluster {
    arguments: ClusterArgs,
    program: PathBuf,
    /// The base port of the nodes, which is not `--base-port` if the cluster's data has other ports.
    base_port: u16,
    /// The latest process of each node.
    processes: Vec<Process>,
    /// The relay is dropped, and so stopped, after the nodes.
    relay: Option<Relay>,
    output: OutputSender,
    /// The file of `--output`.
    output_file: Option<File>,
    is_stopping: bool,
}

/// Runs the cluster until Ctrl-C, or until every node has exited by itself. With an [`Action`], sends that action to
/// the running cluster instead.
pub(crate) async fn run(arguments: ClusterArgs) -> Result<(), ServiceError> {
    if let Some(action) = &arguments.action {
        return control::run(action).await;
    }
    engines::parse(arguments.engine())?;
    if arguments.is_volatile() && arguments.dir.is_some() {
        return Err(ServiceError::Usage(format!("data in memory has no --dir; leave it out, or use {}", store::DISK)));
    }
    let program = std::env::current_exe().map_err(ServiceError::io("cannot find this program's own file"))?;
    let nodes = Nodes::find(&arguments);
    let Some(first) = nodes.nodes.first() else {
        return Err(ServiceError::Failed(format!("no node can be started; {}", nodes.missing.join("; "))));
    };
    node_flags::check(first.arguments(&arguments))?;
    ports::check(&arguments, &nodes)?;
    let stop = Stop::listen_in_terminal()?;
    let base_port = nodes.base_port(&arguments);
    let (request_sender, requests) = mpsc::channel(1);
    let _server = control::Server::start(base_port, nodes.nodes.clone(), request_sender).await?;
    let relay = relay::start(&arguments, &nodes.nodes).await?;
    let output_file = arguments.output.as_deref().map(create_output).transpose()?;
    let (output, lines) = mpsc::channel(LINES_WAITING_MAX);
    let mut processes = Vec::new();
    for node in &nodes.nodes {
        processes.push(Process::start(&program, &arguments, node.clone(), output.clone())?);
    }
    let pids: Vec<u32> = processes.iter().map(|process| process.pid).collect();
    let mut cluster =
        Cluster { arguments, program, base_port, processes, relay, output, output_file, is_stopping: false };
    cluster.log(welcome::text(&cluster.arguments, &nodes, &pids).as_bytes());
    if let Some(path) = &cluster.arguments.output {
        print(welcome::short_text(&cluster.arguments, &nodes, path).as_bytes());
    }
    cluster.supervise(lines, requests, stop).await
}

fn create_output(path: &Path) -> Result<File, ServiceError> {
    File::create(path).map_err(ServiceError::io(format!("cannot create the --output file {}", path.display())))
}

impl Cluster {
    async fn supervise(
        mut self,
        mut lines: mpsc::Receiver<(u16, Output)>,
        mut requests: mpsc::Receiver<Request>,
        mut stop: Stop,
    ) -> Result<(), ServiceError> {
        let mut deadline = Box::pin(tokio::time::sleep(Duration::MAX));
        let mut is_killing = false;
        while !self.is_finished() {
            tokio::select! {
                Some((id, output)) = lines.recv() => self.show(id, output).await,
                Some(request) = requests.recv() => {
                    // The server reports a dropped request as "the cluster is stopping".
                    if !self.is_stopping {
                        let outcome = self.execute(&request.action, request.id).await;
                        let _ = request.outcome.send(outcome);
                    }
                }
                _ = stop.requested() => {
                    deadline.set(tokio::time::sleep(if self.is_stopping { Duration::ZERO } else { STOP_GRACE }));
                    if !self.is_stopping {
                        self.is_stopping = true;
                        self.processes.iter_mut().for_each(Process::stop);
                        print(b"stopping every node; Ctrl-C again kills them\n");
                    }
                }
                () = &mut deadline, if !is_killing => {
                    is_killing = true;
                    print(b"killing the nodes that have not stopped\n");
                    self.processes.iter_mut().for_each(Process::start_kill);
                }
            }
        }
        match self.is_stopping {
            true => Ok(()),
            false => {
                let place = self.arguments.output.as_ref().map(|path| format!(" in {}", path.display()));
                let place = place.unwrap_or_default();
                Err(ServiceError::Failed(format!("every node has ended; the last lines of each{place} say why")))
            }
        }
    }

    /// Writes to the file of `--output`, or else to the terminal.
    fn log(&mut self, text: &[u8]) {
        match &mut self.output_file {
            // The nodes keep running if the disk is full.
            Some(file) => drop(file.write_all(&anstream::adapter::strip_bytes(text).into_vec())),
            None => print(text),
        }
    }

    /// Returns whether every node has ended. After `cluster kill` the cluster stays, because a restart may follow.
    fn is_finished(&self) -> bool {
        self.processes.iter().all(|process| process.has_ended && (self.is_stopping || !process.is_killed))
    }

    async fn show(&mut self, id: u16, output: Output) {
        let pid = match output {
            Output::Line(text) => return self.log(&[prefix(id).as_bytes(), &text, b"\n"].concat()),
            Output::Closed { pid } => pid,
        };
        // The node may have been restarted before the last output of its previous process arrived.
        let is_closed = |process: &&mut Process| process.node.id == id && process.pid == pid;
        let Some(process) = self.processes.iter_mut().find(is_closed) else { return };
        let status = process.reap().await;
        print(format!("{}ended, {status}\n", prefix(id)).as_bytes());
        if !self.is_stopping {
            print(welcome::restart(self.base_port, &process.node).as_bytes());
        }
    }

    async fn execute(&mut self, action: &Action, id: Option<u16>) -> Outcome {
        let outcome = match (action, id) {
            (_, None) => relay::heal(self.relay.as_ref()),
            (Action::Partition(_), Some(id)) => relay::partition(self.relay.as_ref(), id),
            (_, Some(id)) => return self.control_process(action, id).await,
        };
        outcome.inspect(|text| print(format!("{text} on request\n").as_bytes()))
    }

    async fn control_process(&mut self, action: &Action, id: u16) -> Outcome {
        let ids: Vec<String> = self.processes.iter().map(|process| process.node.id.to_string()).collect();
        let Some(process) = self.processes.iter_mut().find(|process| process.node.id == id) else {
            return Err(format!("the local cluster has not started a node {id}; choose one of {}", ids.join(", ")));
        };
        let failed = |error: std::io::Error| format!("cannot signal node {id}: {error}; fix the cause and retry");
        let (is_alive, is_paused) = (process.is_alive(), process.is_paused());
        let done = match action {
            Action::Restart(_) if !is_alive => {
                if process.node.data_dir.is_none() {
                    return Err(welcome::cannot_return(id));
                }
                let started = Process::start(&self.program, &self.arguments, process.node.clone(), self.output.clone());
                *process = started.map_err(|error| error.to_string())?;
                "restarted"
            }
            _ if !is_alive => return Err(format!("node {id} is not running; choose another node")),
            Action::Restart(_) | Action::Pause(_) if is_paused => {
                return Err(format!("node {id} is paused; use 'cluster resume' or 'cluster kill' first"));
            }
            Action::Restart(_) => return Err(format!("node {id} is already running; use 'cluster kill' first")),
            Action::Resume(_) if !is_paused => return Err(format!("node {id} is not paused; choose another node")),
            Action::Kill(_) => process.kill().await.map(|()| "killed").map_err(failed)?,
            Action::Pause(_) => process.set_paused(true).map(|()| "paused").map_err(failed)?,
            Action::Resume(_) => process.set_paused(false).map(|()| "resumed").map_err(failed)?,
            Action::Partition(_) | Action::Heal(_) => unreachable!("the relay executes these actions"),
        };
        print(format!("{}{done} on request\n", prefix(id)).as_bytes());
        Ok(format!("node {id} is {done}"))
    }
}

fn prefix(node: u16) -> String {
    use AnsiColor::{Blue, Cyan, Green, Magenta, Red, Yellow};
    const COLOURS: [AnsiColor; 6] = [Cyan, Yellow, Magenta, Green, Blue, Red];
    paint(COLOURS[usize::from(node - 1) % COLOURS.len()].on_default(), format!("node {node} │")) + " "
}

fn print(text: &[u8]) {
    // The nodes keep running if the terminal is gone.
    let _ = anstream::stdout().lock().write_all(text);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};
    use crate::config::NodeConfig;

    fn cluster(arguments: &str) -> ClusterArgs {
        let line = format!("kv-service cluster --engine paxos {arguments}");
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            Some(Command::Cluster(arguments)) => arguments,
            other => panic!("not a cluster: {other:?}"),
        }
    }

    fn config(cluster: &ClusterArgs, id: u16) -> NodeConfig {
        let nodes = Nodes::find(cluster).nodes;
        let node = nodes.iter().find(|node| node.id == id).unwrap();
        let line = ["kv-service".to_owned()].into_iter().chain(node.arguments(cluster));
        NodeConfig::check(Cli::try_parse_from(line).unwrap().settings).unwrap()
    }

    #[test]
    fn each_node_of_a_new_cluster_names_all_others() {
        let cluster = cluster("--nodes 3 --base-port 9100");
        for node in 1..=3_u16 {
            let config = config(&cluster, node);
            assert_eq!((config.node.0, config.peers.len()), (node.into(), 2));
            assert_eq!((config.listen.port(), config.http.port()), (9100 + node, 10_100 + node));
            assert!(config.data_dir.ends_with(format!("node-{node}")));
        }
    }

    #[test]
    fn every_node_gets_the_engine_options() {
        let options = ["reconfiguration-window=8", "inflight-messages-max=2"];
        let cluster = cluster(&format!("--engine-option {} --engine-option {}", options[0], options[1]));
        assert!((1..=3).all(|node| config(&cluster, node).engine_options == options));
    }

    #[test]
    fn a_node_gets_the_same_settings_as_if_it_had_the_flags_itself() {
        let flags = "--reads lease --write-quorum 3 --election-timeout-ms 900 --no-sync --log-format json";
        let plain = cluster("--no-etcd");
        let mut own = Nodes::find(&plain).nodes[1].arguments(&plain);
        own.extend(flags.split(' ').map(str::to_owned));
        let passed_on = config(&cluster(&format!("--no-etcd {flags}")), 2);
        assert_eq!(passed_on, node_flags::check(own).unwrap());
        assert_eq!((passed_on.timing.election_timeout.as_millis(), passed_on.sync), (900, false));
    }

    #[test]
    fn each_node_gets_a_seed_of_its_own() {
        let cluster = cluster("--seed 10");
        assert_eq!([1, 2, 3].map(|node| config(&cluster, node).seed), [11, 12, 13].map(Some));
    }

    #[test]
    fn a_port_in_use_is_reported_with_the_flag_that_avoids_it() {
        let (base, _reservation) = local_cluster::base_port().unwrap();
        let cluster = cluster(&format!("--store memory --relay --no-etcd --base-port {base}"));
        let _native = std::net::TcpListener::bind(("127.0.0.1", base + 1)).unwrap();
        let _quic = std::net::UdpSocket::bind(("127.0.0.1", base + 2)).unwrap();
        let _relay = std::net::UdpSocket::bind(("127.0.0.1", base + 112)).unwrap();
        let _http = std::net::TcpListener::bind(("127.0.0.1", base + 1003)).unwrap();
        let error = ports::check(&cluster, &Nodes::find(&cluster)).unwrap_err().to_string();
        let ports = format!(": UDP {}, UDP {}, TCP {}, TCP {};", base + 2, base + 112, base + 1, base + 1003);
        assert!(error.contains(&ports) && error.contains("--base-port"), "{error}");
    }

    #[test]
    fn only_the_start_of_a_cluster_needs_an_engine() {
        let parses = |line: &str| Cli::try_parse_from(format!("kv-service cluster {line}").split(' ')).is_ok();
        assert_eq!(["kill 1", "pause leader", "restart 2 --base-port 9000"].map(parses), [true; 3]);
        assert_eq!(["partition leader", "heal", "heal --base-port 9000"].map(parses), [true; 3]);
        assert_eq!(["--nodes 3", "kill", "resume first"].map(parses), [false; 3]);
    }

    #[test]
    fn a_node_serves_etcds_api_on_a_port_that_is_free() {
        let port = |flags, quic, taken: &[u16]| nodes::etcd_port(&cluster(flags), quic, |port| !taken.contains(&port));
        assert_eq!([7001, 7002, 9101].map(|quic| port("", quic, &[])), [2379, 8062, 10_161].map(Some));
        assert_eq!(port("", 7001, &[2379]), Some(8061));
        assert_eq!(port("", 7001, &[2379, 8061]), None);
        assert_eq!(port("--no-etcd", 7001, &[]), None);
    }

    #[test]
    fn with_a_relay_each_node_dials_only_relay_ports() {
        let cluster = cluster("--relay --nodes 9 --base-port 64000");
        let configs = (1..=9).map(|node| config(&cluster, node));
        let dialled: BTreeSet<String> = configs.flat_map(|config| config.peers.into_values()).collect();
        assert_eq!(dialled.len(), 72);
        assert!((1..=9).all(|node| !dialled.contains(&format!("127.0.0.1:{}", 64_000 + node))));
    }

    #[test]
    fn each_engine_and_size_has_its_own_directory() {
        assert_ne!(cluster("--nodes 3").directory(), cluster("--nodes 5").directory());
        assert!(cluster("--dir here").directory().unwrap().is_absolute());
        assert_eq!(cluster("--store memory").directory(), None);
    }

    #[test]
    fn a_cluster_has_one_to_nine_nodes_and_ports_that_exist() {
        for wrong in [["--nodes", "0"], ["--nodes", "10"], ["--base-port", "65000"], ["--base-port", "0"]] {
            let line = ["kv-service", "cluster", "--engine", "raft"].into_iter().chain(wrong);
            assert!(Cli::try_parse_from(line).is_err(), "{wrong:?} was accepted");
        }
    }
}
