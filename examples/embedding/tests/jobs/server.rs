//! What both releases of the job queue share. The leader finishes the jobs.
//!
//! Each line of input is a key and a request, and each line of output is a key and a result in JSON. A request is a command
//! in JSON, `state`, `status`, or `switch` and an engine. Requests run concurrently.

use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::{
    BoxError, Builder, InMemoryStateMachine, MULTI_PAXOS, Node, NodeId, QUEPAXA, RAFT, Security, SnapshotSettings,
};
use serde::Serialize;
use serde_json::{Value, json, to_value};
use tokio::task::JoinSet;

fn engine(name: &str) -> Result<EngineFactory, BoxError> {
    Ok([RAFT, MULTI_PAXOS, QUEPAXA].into_iter().find(|it| it.name().as_str() == name).ok_or("unknown engine")?)
}

async fn respond<M: InMemoryStateMachine + Serialize>(
    node: &Node<M>,
    key: &str,
    request: &str,
) -> Result<Value, BoxError> {
    Ok(match request.split_once(' ').unwrap_or((request, "")) {
        ("state", _) => node.read(|queue| to_value(queue)).await??,
        ("status", _) => {
            let status = node.status();
            json!({ "leader": status.engine.leader, "engine": status.engine_name.as_str(), "version": node.version() })
        }
        ("switch", name) => to_value(node.switch_engine(engine(name)?).await?)?,
        _ => to_value(node.propose_with_key(key, serde_json::from_str(request)?).await?)?,
    })
}

async fn finish_jobs<M: InMemoryStateMachine>(node: &Node<M>, next: fn(&M) -> Vec<M::Command>) {
    loop {
        let mut proposals = JoinSet::new();
        for command in node.read_stale(next).await.unwrap_or_default() {
            let node = node.clone();
            proposals.spawn(async move { node.propose(command).await.is_ok() });
        }
        proposals.join_all().await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Runs a node until its input ends, or until it stops. `next` returns the commands that finish the next jobs.
#[tokio::main]
pub(crate) async fn run<M: InMemoryStateMachine + Default + Serialize>(
    next: fn(&M) -> Vec<M::Command>,
) -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, name, id, directory, addresses @ ..] = &arguments[..] else { return Err("too few arguments".into()) };
    let builder = Builder::new(NodeId(id.parse()?), engine(name)?, Security::Development)
        .peers((1..).map(NodeId).zip(addresses))
        .snapshots(SnapshotSettings::default().with(|it| (it.entries, it.tail_entries) = (500, 50)));
    let node = builder.start(directory, M::default()).await.map_err(|error| error.to_string())?;

    let (sender, mut lines) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let serve = async {
        while let Some(line) = lines.recv().await {
            let node = node.clone();
            tokio::spawn(async move {
                let (key, request) = line.split_once(' ').unwrap_or_default();
                println!("{key} {}", json!(respond(&node, key, request).await.map_err(|error| error.to_string())));
            });
        }
    };
    tokio::select! {
        () = serve => {}
        _ = node.while_leader(async |_| finish_jobs(&node, next).await) => {}
    }
    Ok(node.shutdown().await.map_err(|error| error.to_string())?)
}
