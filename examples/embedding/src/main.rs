//! A replicated counter on RocksDB and QUIC. Each line of input adds a number, and an empty line reads the sum.

use quorate::{BoxError, Builder, InMemoryStateMachine, MULTI_PAXOS, NodeId, RAFT, Security, SnapshotSettings};

#[derive(Default)]
struct Counter(i64);

impl InMemoryStateMachine for Counter {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        let Ok(number) = String::from_utf8_lossy(command).parse() else { return "not a number".into() };
        self.0 = self.0.wrapping_add(number);
        self.0.to_string().into()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().into()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.0 = i64::from_le_bytes(snapshot.try_into()?);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    const USAGE: &str = "usage: embedding raft|paxos ID DIRECTORY ADDRESS...";
    let arguments: Vec<String> = std::env::args().collect();
    let [_, engine, id, directory, addresses @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let engine = [RAFT, MULTI_PAXOS].into_iter().find(|known| known.name().as_str() == engine).ok_or(USAGE)?;

    let node = Builder::new(NodeId(id.parse()?), engine, Security::Development)
        .peers((1..).map(NodeId).zip(addresses))
        .snapshots(SnapshotSettings::default().with(|settings| {
            settings.entries = 100;
            settings.tail_entries = 10;
        }))
        .start(directory, Counter::default())
        .await
        .map_err(|error| error.to_string())?;

    for line in std::io::stdin().lines() {
        let result = match line? {
            line if line.is_empty() => node.read(|counter| counter.0.to_string()).await,
            line => node.propose(line).await.map(|applied| String::from_utf8_lossy(&applied.reply).into_owned()),
        };
        println!("{}", result.unwrap_or_else(|error| format!("error: {error}")));
    }
    Ok(node.shutdown().await?)
}
