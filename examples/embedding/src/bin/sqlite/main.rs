//! Replicated SQLite. Each line of input is a request; `docs/own-database.md` leads through them.

mod notes;

use notes::{Command, Notes};
use quorate::engine::EngineFactory;
use quorate::{BoxError, Builder, MULTI_PAXOS, Node, NodeId, OwnDatabase, QUEPAXA, RAFT, Security};

const USAGE: &str = "usage: sqlite ENGINE ID DIRECTORY (start ADDRESS... | join ADDRESS | restore FILE)";
const REQUESTS: &str =
    "write add KEY TEXT, select ..., upgrade, backup FILE, switch ENGINE, admit REQUEST or promote ID";

fn engine(name: &str) -> Result<EngineFactory, &'static str> {
    let found = [RAFT, MULTI_PAXOS, QUEPAXA].into_iter().find(|it| it.name().as_str() == name);
    found.ok_or("the engines are raft, paxos and quepaxa")
}

async fn respond(node: &Node<OwnDatabase<Notes>>, line: &str) -> Result<String, BoxError> {
    match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["add", key, text] => return Ok(node.propose_with_key(key, Command::Add(text.into())).await?.to_string()),
        ["select", ..] => return Ok(node.read(|notes| notes.query(line)).await??),
        ["admit", request] => return Ok(node.add_learner(&request.parse()?).await?.to_string()),
        ["promote", id] => node.promote(NodeId(id.parse()?)).await?,
        ["upgrade"] => _ = node.propose(Command::Upgrade).await?,
        ["backup", file] => node.backup(file).await?,
        ["switch", name] => node.switch_engine(engine(name)?).await?,
        _ => return Err(REQUESTS.into()),
    }
    Ok("ok".into())
}

async fn run(arguments: &[String]) -> Result<(), BoxError> {
    let [_, name, id, directory, mode, rest @ ..] = arguments else { return Err(USAGE.into()) };
    let builder = Builder::new(NodeId(id.parse()?), engine(name)?, Security::Development)
        .snapshots(quorate::SnapshotSettings::default().with(|it| (it.entries, it.tail_entries) = (100, 10)));
    let (notes, mut lines) = (OwnDatabase::new(Notes::open), std::io::stdin().lines());
    let ask = async |request| {
        println!("admit {request}");
        Ok(lines.next().ok_or("enter the ticket that a member prints for that line")??.parse()?)
    };
    let node = match (mode.as_str(), rest) {
        ("start", addresses) => builder.peers((1..).map(NodeId).zip(addresses)).start(directory, notes).await?,
        ("join", [address]) => builder.listen(address).join(directory, notes, ask).await?,
        ("restore", [file]) => return Ok(builder.restore(file, directory).await?),
        _ => return Err(USAGE.into()),
    };
    for line in lines {
        println!("{}", respond(&node, &line?).await.unwrap_or_else(|error| format!("error: {error}")));
    }
    Ok(node.shutdown().await?)
}

#[tokio::main]
async fn main() -> Result<(), String> {
    run(&Vec::from_iter(std::env::args())).await.map_err(|error| error.to_string())
}
