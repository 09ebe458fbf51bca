//! Replicated accounts and their transfers. They are on disk, so they may be larger than the memory.
//!
//! Each line of input is a request. The id of a transfer is its idempotency key, so it is safe to repeat a line at any node.
//!
//! ```text
//! transfer t1 bank alice 100
//! balance alice
//! history alice
//! ```

use quorate::{
    BoxError, Builder, Context, MULTI_PAXOS, Node, NodeId, OnDisk, OnDiskStateMachine, QUEPAXA, RAFT, Records,
    Security, StoreError,
};
use serde::{Deserialize, Serialize};

/// The only account that may be overdrawn.
const BANK: &str = "bank";
const HISTORY_LINES_MAX: usize = 20;

#[derive(Serialize, Deserialize)]
struct Transfer {
    from: String,
    to: String,
    amount: u32,
}

/// It has no fields, because the whole state is in the records.
#[derive(Clone)]
struct Accounts;

fn balance(records: &Records, account: &str) -> Result<i128, StoreError> {
    Ok(records.get(format!("balance {account}"))?.unwrap_or(0))
}

fn history(records: &Records, account: &str) -> Result<Vec<Transfer>, StoreError> {
    let listed = records.list(format!("history {account} "), "", HISTORY_LINES_MAX)?;
    Ok(listed.into_iter().map(|(_, transfer)| transfer).collect())
}

impl OnDiskStateMachine for Accounts {
    type Command = Transfer;
    /// The sender's new balance, or the reason why nothing was transferred.
    type Reply = Result<i128, String>;

    fn apply(&self, transfer: Transfer, context: Context, records: &mut Records) -> Result<Self::Reply, StoreError> {
        let (Transfer { from, to, .. }, amount) = (&transfer, i128::from(transfer.amount));
        let available = balance(records, from)?;
        if available < amount && from != BANK {
            return Ok(Err(format!("{from} has only {available}")));
        }
        for (account, change) in [(from, -amount), (to, amount)] {
            records.put(format!("balance {account}"), &(balance(records, account)? + change))?;
            // The newest transfer has the lowest key.
            records.put(format!("history {account} {:016x}", !context.index.0), &transfer)?;
        }
        balance(records, from).map(Ok)
    }
}

async fn respond(node: &Node<OnDisk<Accounts>>, line: &str) -> Result<String, BoxError> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["transfer", id, from, to, amount] => {
            let transfer = Transfer { from: from.into(), to: to.into(), amount: amount.parse()? };
            Ok(format!("{from} has {}", node.propose_with_key(id, transfer).await??))
        }
        ["balance", account] => Ok(node.read(|records| balance(records, account)).await??.to_string()),
        ["history", account] => {
            let transfers = node.read(|records| history(records, account)).await??;
            let describe = |Transfer { from, to, amount }| format!("{amount} from {from} to {to}");
            Ok(transfers.into_iter().map(describe).collect::<Vec<_>>().join(", "))
        }
        _ => Err("write 'transfer ID FROM TO AMOUNT', 'balance ACCOUNT' or 'history ACCOUNT'".into()),
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    const USAGE: &str = "usage: accounts raft|paxos|quepaxa ID DIRECTORY ADDRESS...";
    let arguments: Vec<String> = std::env::args().collect();
    let [_, name, id, directory, addresses @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let engine = [RAFT, MULTI_PAXOS, QUEPAXA].into_iter().find(|it| it.name().as_str() == name).ok_or(USAGE)?;

    let node = Builder::new(NodeId(id.parse()?), engine, Security::Development)
        .peers((1..).map(NodeId).zip(addresses))
        .snapshots(quorate::SnapshotSettings::default().with(|it| (it.entries, it.tail_entries) = (100, 10)))
        .start(directory, OnDisk(Accounts))
        .await
        .map_err(|error| error.to_string())?;

    for line in std::io::stdin().lines() {
        println!("{}", respond(&node, &line?).await.unwrap_or_else(|error| format!("error: {error}")));
    }
    Ok(node.shutdown().await?)
}
