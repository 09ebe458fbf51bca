//! `kv-service cluster`: a local cluster in the foreground, one child process per node.
//!
//! A node stops when its standard input closes (see [`kv_cli::stop`]). On Ctrl-C this process closes every node's
//! input, and the kernel does so if this process is killed. Each child has its own process group, so that Ctrl-C
//! reaches only this process. A node that exits is not restarted, so that the user can watch how the others react.
//!
//! With `--relay` the nodes connect through a relay in this process; see [`relay`].

mod nodes;
mod relay;
mod welcome;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anstyle::AnsiColor;
use clap::Args;
use kv_cli::commands::output::paint;
use kv_cli::stop::Stop;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};

use crate::engine_options;
use crate::engines;
use crate::error::ServiceError;
use crate::store::{self, StoreKind};
use nodes::{Node, Nodes};

/// How long a node may take to stop before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The HTTP port of a node is this much higher than its QUIC port.
const HTTP_OFFSET: u16 = 1000;
/// The maximum length of a line of a node's output. A longer line is printed in pieces.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of lines queued for a slow terminal. When the queue is full, the nodes' output pipes fill up.
const LINES_WAITING_MAX: usize = 1024;

#[derive(Args, Clone, Debug)]
pub(crate) struct ClusterArgs {
    /// The consensus engine: raft or paxos
    #[arg(long, env = "QUORATE_ENGINE", value_name = "ENGINE")]
    engine: String,
    /// Set an option of the engine at every node; repeat the flag for each. 'engine options' lists them
    #[arg(long = "engine-option", env = "QUORATE_ENGINE_OPTIONS", value_name = "NAME=VALUE", value_delimiter = ',')]
    engine_options: Vec<String>,
    /// The number of nodes of a new cluster; one whose data is found starts its current members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Keep data on disk, or in memory until the cluster stops [default: disk]
    #[arg(long, env = "QUORATE_STORE", value_name = "disk|memory", value_parser = StoreKind::parse)]
    store: Option<StoreKind>,
    /// The directory for all nodes' data [default: ./quorate-cluster, in a folder for this engine and size]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Node i of a new cluster listens for QUIC on this port plus i, and for HTTP 1000 higher
    #[arg(long, value_name = "PORT", default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=64_000))]
    base_port: u16,
    /// The log level of every node
    #[arg(long, env = "QUORATE_LOG_LEVEL", value_name = "LEVEL", default_value = "info")]
    log_level: String,
    /// Do not wait for the disk
    #[arg(long)]
    no_sync: bool,
    /// Do not serve etcd's API. Otherwise a node serves it 60 above its HTTP port, or the node with QUIC port 7001 on 2379
    #[arg(long)]
    no_etcd: bool,
    /// Connect the nodes through a relay that can delay, drop and cut (see 'kv-service relay')
    #[arg(long)]
    relay: bool,
    /// The seed of the relay's losses and delays
    #[arg(long, value_name = "NUMBER", default_value_t = 1, requires = "relay")]
    relay_seed: u64,
}

impl ClusterArgs {
    /// Returns the directory of all nodes' data, or `None` if the data is in memory. A data directory belongs to one
    /// engine and one cluster, so by default each combination of engine and size has its own directory.
    fn directory(&self) -> Option<PathBuf> {
        let default = || Path::new("quorate-cluster").join(format!("{}-{}", self.engine, self.nodes));
        let directory = self.dir.clone().unwrap_or_else(default);
        // Make the path absolute, so that the printed commands work in any directory.
        (!self.is_volatile()).then(|| std::path::absolute(&directory).unwrap_or(directory))
    }

    fn is_volatile(&self) -> bool {
        self.store.unwrap_or_default().is_volatile()
    }
}

/// A line of a node's output, or the node's exit status after its last line.
enum Line {
    Text(Vec<u8>),
    Ended(String),
}

/// Runs the cluster until Ctrl-C, or until every node has exited.
pub(crate) async fn run(arguments: ClusterArgs) -> Result<(), ServiceError> {
    engine_options::parse(engines::parse(&arguments.engine)?, &arguments.engine_options)?;
    if arguments.is_volatile() && arguments.dir.is_some() {
        return Err(ServiceError::Usage(format!("data in memory has no --dir; leave it out, or use {}", store::DISK)));
    }
    let program = std::env::current_exe().map_err(ServiceError::io("cannot find this program's own file"))?;
    let nodes = Nodes::find(&arguments);
    if nodes.nodes.is_empty() {
        return Err(ServiceError::Failed(format!("no node can be started; {}", nodes.missing.join("; "))));
    }
    // The relay is dropped, and so stopped, after the nodes.
    let _relay = relay::start(&arguments, &nodes.nodes).await?;
    let (lines, mut output) = mpsc::channel(LINES_WAITING_MAX);
    let (kill, killed) = watch::channel(false);
    let (mut inputs, mut pids) = (Vec::new(), Vec::new());
    for node in &nodes.nodes {
        let mut child = spawn(&program, &arguments, node)?;
        inputs.extend(child.stdin.take());
        pids.push(child.id().unwrap_or_default());
        tokio::spawn(supervise(node.id, child, lines.clone(), killed.clone()));
    }
    drop((lines, killed));
    print(welcome::text(&arguments, &nodes, &pids).as_bytes());

    let mut stop = Stop::listen_in_terminal()?;
    let mut deadline = Box::pin(tokio::time::sleep(Duration::MAX));
    let mut stopping = false;
    loop {
        tokio::select! {
            line = output.recv() => match line {
                Some((id, Line::Text(text))) => print(&[prefix(id).as_bytes(), &text, b"\n"].concat()),
                Some((id, Line::Ended(status))) => {
                    print(format!("{}ended, {status}\n", prefix(id)).as_bytes());
                    if let Some(node) = nodes.nodes.iter().find(|node| node.id == id && !stopping) {
                        print(welcome::restart(&arguments, node).as_bytes());
                    }
                }
                None if stopping => return Ok(()),
                None => return Err(ServiceError::Failed("every node has ended; the last lines of each say why".into())),
            },
            _ = stop.requested() => {
                deadline.set(tokio::time::sleep(if stopping { Duration::ZERO } else { STOP_GRACE }));
                if !stopping {
                    stopping = true;
                    inputs.clear();
                    print(b"stopping every node; Ctrl-C again kills them\n");
                }
            }
            () = &mut deadline, if !*kill.borrow() => {
                print(b"killing the nodes that have not stopped\n");
                kill.send_replace(true);
            }
        }
    }
}

fn spawn(program: &Path, arguments: &ClusterArgs, node: &Node) -> Result<Child, ServiceError> {
    let mut command = Command::new(program);
    // These variables describe a single node, so the nodes must not inherit them.
    for variable in [
        "QUORATE_CONFIG",
        "QUORATE_STORE",
        "QUORATE_DATA_DIR",
        "QUORATE_PEERS",
        "QUORATE_JOIN",
        "QUORATE_LEARNER",
        "QUORATE_ETCD",
        "QUORATE_ADVERTISE",
        "QUORATE_ADVERTISE_HTTP",
        "QUORATE_ADVERTISE_ETCD",
    ] {
        command.env_remove(variable);
    }
    command
        .args(node.arguments(arguments))
        .arg(format!("--log-level={}", arguments.log_level))
        .arg("--exit-with-parent");
    command.process_group(0).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(ServiceError::io(format!("cannot start node {}", node.id)))
}

/// Forwards the output of a node, and its exit status at the end.
async fn supervise(node: u16, mut child: Child, lines: mpsc::Sender<(u16, Line)>, mut killed: watch::Receiver<bool>) {
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let end = async {
        tokio::select! {
            status = child.wait() => return status,
            _ = killed.wait_for(|killed| *killed) => {}
        }
        child.kill().await?;
        child.wait().await
    };
    let (status, (), ()) = tokio::join!(end, forward_lines(node, stdout, &lines), forward_lines(node, stderr, &lines));
    let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
    // The receiver lives as long as the cluster.
    let _ = lines.send((node, Line::Ended(status))).await;
}

async fn forward_lines(node: u16, output: Option<impl AsyncRead + Unpin>, lines: &mpsc::Sender<(u16, Line)>) {
    let Some(output) = output else { return };
    let mut output = BufReader::new(output);
    loop {
        let mut text = Vec::new();
        match (&mut output).take(LINE_BYTES_MAX).read_until(b'\n', &mut text).await {
            Ok(count) if count > 0 => {}
            _ => return,
        }
        text.pop_if(|last| *last == b'\n');
        if lines.send((node, Line::Text(text))).await.is_err() {
            return;
        }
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
