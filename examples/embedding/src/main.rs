//! A replicated counter on RocksDB and QUIC. Each line of input adds a number, and any other line reads the sum.

use quorate::{BoxError, Builder, Context, InMemoryStateMachine, MULTI_PAXOS, NodeId, QUEPAXA, RAFT, Security};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl InMemoryStateMachine for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, number: i64, _: Context) -> i64 {
        self.0 = self.0.wrapping_add(number);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    const USAGE: &str = "usage: embedding raft|paxos|quepaxa ID DIRECTORY ADDRESS...";
    let arguments: Vec<String> = std::env::args().collect();
    let [_, name, id, directory, addresses @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let engine = [RAFT, MULTI_PAXOS, QUEPAXA].into_iter().find(|it| it.name().as_str() == name).ok_or(USAGE)?;

    let node = Builder::new(NodeId(id.parse()?), engine, Security::Development)
        .peers((1..).map(NodeId).zip(addresses))
        .snapshots(quorate::SnapshotSettings::default().with(|it| (it.entries, it.tail_entries) = (100, 10)))
        .start(directory, Counter::default())
        .await
        .map_err(|error| error.to_string())?;

    for line in std::io::stdin().lines() {
        let sum = match line?.parse() {
            Ok(number) => node.propose(number).await,
            Err(_) => node.read(|counter| counter.0).await,
        };
        println!("{}", sum.map_or_else(|error| format!("error: {error}"), |sum| sum.to_string()));
    }
    Ok(node.shutdown().await?)
}
