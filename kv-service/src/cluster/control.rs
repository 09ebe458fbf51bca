//! `kv-service cluster kill|pause|resume|restart|partition|heal`: carries these commands to the running cluster.
//!
//! ```text
//!   command ── Unix socket, JSON ──▶ Server: finds the leader ── Request ──▶ the cluster: signals or starts its child
//! ```
//!
//! The socket is in the directory for temporary files, and is named after the user and the base port. The server
//! handles one command at a time, and only for the user who started the cluster.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use kv_cli::commands::output;
use kv_client::HttpClient;
use kv_client::protocol::{RoleReply, StatusReply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::BASE_PORT_DEFAULT;
use super::nodes::NodePlan;
use crate::error::ServiceError;

const MESSAGE_BYTES_MAX: u64 = 4096;
/// How long either side waits for the other side's message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a command waits for a leader, or for the status of a restarted node.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a node may take to report its status. A paused node never does.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

// The types for clap have no doc comments, because clap would use them to describe the commands.
#[derive(Subcommand, Clone, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    /// Kill a node of the running local cluster with SIGKILL, as in a crash
    Kill(Target),
    /// Pause a node of the running local cluster with SIGSTOP
    Pause(Target),
    /// Let a paused node continue
    Resume(Target),
    /// Start a node again after it was killed or has exited; its data must be on disk
    Restart(Target),
    /// Cut all links between a node and the other nodes; the cluster must have --relay
    Partition(Target),
    /// End all partitions
    Heal(RunningCluster),
}

#[derive(Args, Clone, Debug, Serialize, Deserialize)]
pub(super) struct Target {
    /// The id of the node, or 'leader'
    #[arg(value_name = "ID", value_parser = NodeName::parse)]
    node: NodeName,
    #[command(flatten)]
    cluster: RunningCluster,
}

#[derive(Args, Clone, Debug, Serialize, Deserialize)]
pub(super) struct RunningCluster {
    /// The --base-port of the cluster
    #[arg(long, value_name = "PORT", default_value_t = BASE_PORT_DEFAULT)]
    base_port: u16,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum NodeName {
    Id(u16),
    Leader,
}

/// The text that a command prints, or its error message.
pub(super) type Outcome = Result<String, String>;

/// A command that the cluster must execute.
pub(super) struct Request {
    pub(super) action: Action,
    /// The id of the action's node, also if the user wrote `leader`. Only `heal` has no node.
    pub(super) id: Option<u16>,
    pub(super) outcome: oneshot::Sender<Outcome>,
}

/// The listener for commands. Dropping it removes the socket.
pub(super) struct Server {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl NodeName {
    fn parse(word: &str) -> Result<NodeName, String> {
        match word {
            "leader" => Ok(NodeName::Leader),
            _ => word.parse().map(NodeName::Id).map_err(|_| "write the id of a node, or 'leader'".to_owned()),
        }
    }
}

impl Action {
    /// Returns the action's cluster, and its node if it has a node.
    fn target(&self) -> (&RunningCluster, Option<NodeName>) {
        match self {
            Action::Heal(cluster) => (cluster, None),
            Action::Kill(target)
            | Action::Pause(target)
            | Action::Resume(target)
            | Action::Restart(target)
            | Action::Partition(target) => (&target.cluster, Some(target.node)),
        }
    }
}

/// Sends a command to the running cluster, and prints the outcome.
pub(super) async fn run(action: &Action) -> Result<(), ServiceError> {
    let base_port = action.target().0.base_port;
    let Ok(mut stream) = UnixStream::connect(socket_path(base_port)).await else {
        return Err(ServiceError::Failed(format!(
            "no local cluster of this user runs with base port {base_port}; start one with 'kv-service cluster', or \
             add the --base-port of your cluster"
        )));
    };
    send(&mut stream, action).await.map_err(ServiceError::io("cannot send the command to the cluster"))?;
    let outcome: Outcome = receive(&mut stream).await.map_err(ServiceError::io("the cluster has not responded"))?;
    Ok(output::line(&outcome.map_err(ServiceError::Failed)?)?)
}

impl Server {
    /// Listens for commands for these nodes, and passes them to `requests`.
    pub(super) async fn start(
        base_port: u16,
        nodes: Vec<NodePlan>,
        requests: mpsc::Sender<Request>,
    ) -> Result<Server, ServiceError> {
        let path = socket_path(base_port);
        // A cluster whose nodes were all killed holds no ports, but still runs.
        if UnixStream::connect(&path).await.is_ok() {
            let message = format!("a local cluster runs with base port {base_port}; stop it, or change --base-port");
            return Err(ServiceError::Failed(message));
        }
        // A cluster that was killed has left its socket behind. If the removal fails, so does the next step.
        let _ = std::fs::remove_file(&path);
        let listener =
            UnixListener::bind(&path).map_err(ServiceError::io(format!("cannot listen on {}", path.display())))?;
        Ok(Server { path, task: tokio::spawn(serve(listener, nodes, requests)) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
        // The next cluster removes a socket that remains.
        let _ = std::fs::remove_file(&self.path);
    }
}

fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}

fn socket_path(base_port: u16) -> PathBuf {
    std::env::temp_dir().join(format!("quorate-cluster-{}-{base_port}.sock", user_id()))
}

async fn send<T: Serialize>(stream: &mut UnixStream, message: &T) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    stream.write_all(&bytes).await?;
    stream.shutdown().await
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    let mut limited = stream.take(MESSAGE_BYTES_MAX);
    timeout(MESSAGE_TIMEOUT, limited.read_to_end(&mut bytes)).await??;
    Ok(serde_json::from_slice(&bytes)?)
}

async fn serve(listener: UnixListener, nodes: Vec<NodePlan>, requests: mpsc::Sender<Request>) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        if !stream.peer_cred().is_ok_and(|peer| peer.uid() == user_id()) {
            continue;
        }
        let Ok(action) = receive::<Action>(&mut stream).await else { continue };
        let outcome = execute(action, &nodes, &requests).await;
        // The command may have been interrupted.
        let _ = send(&mut stream, &outcome).await;
    }
}

async fn execute(action: Action, nodes: &[NodePlan], requests: &mpsc::Sender<Request>) -> Outcome {
    let id = match action.target().1 {
        None => None,
        Some(NodeName::Id(id)) => Some(id),
        Some(NodeName::Leader) => Some(find_leader(nodes).await?),
    };
    let is_restart = matches!(action, Action::Restart(_));
    let (outcome, executed) = oneshot::channel();
    // If the request is dropped, so is its sender, which the next line reports.
    let _ = requests.send(Request { action, id, outcome }).await;
    let text = executed.await.map_err(|_| "the cluster is stopping; start it again".to_owned())??;
    // Wait for a restarted node, so that the user's next command finds it.
    let deadline = Instant::now() + WAIT_MAX;
    if is_restart && let Some(node) = nodes.iter().find(|node| Some(node.id) == id) {
        while status(node.http()).await.is_none() {
            if Instant::now() >= deadline {
                return Ok(format!("{text}, but has not reported its status yet; see the cluster's output"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(text)
}

async fn status(address: String) -> Option<StatusReply> {
    let client = HttpClient::new([address]).ok()?;
    client.status_once(STATUS_TIMEOUT).await.ok()
}

/// Returns the id of the node that leads with the highest ballot. Waits for an election if no node leads.
async fn find_leader(nodes: &[NodePlan]) -> Result<u16, String> {
    let deadline = Instant::now() + WAIT_MAX;
    while Instant::now() < deadline {
        let addresses: Vec<String> = nodes.iter().map(NodePlan::http).collect();
        let asking: Vec<_> = addresses.into_iter().map(status).collect();
        let statuses = join_all(asking).await;
        if let Some(id) = newest_leader(&statuses) {
            return Ok(id);
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err("no node reports that it leads, or authentication is enabled; write an id instead of 'leader'".to_owned())
}

fn newest_leader(statuses: &[Option<StatusReply>]) -> Option<u16> {
    let leaders = statuses.iter().flatten().filter(|status| status.role == RoleReply::Leader);
    let newest = leaders.max_by_key(|status| (status.era, status.ballot.round, status.ballot.node))?;
    u16::try_from(newest.node_id).ok()
}
