//! A state machine that keeps its whole state in tables, so that a snapshot of the tables can replace it. Its only
//! command sets a key.

use std::error::Error;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{
    AppliedState, DigestTask, EntryAction, LogIndex, SharedEntry, StateMachine, StoreError, Table, TableBatch,
    TableRead, Tables, codec,
};
use memory::MemoryTables;
use serde::{Deserialize, Serialize};

const ITEMS: Table = Table(0);
const META: Table = Table(1);
/// The key of the applied state in [`META`].
const APPLIED: &[u8] = b"applied";

/// The value of a key.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub value: Vec<u8>,
    /// The index of the entry that has set the value.
    pub version: u64,
}

/// Returns the command that sets `key` to `value`.
pub fn put(key: &str, value: &[u8]) -> Bytes {
    codec::encode(&(key, value.to_vec())).unwrap()
}

/// Returns the item of a key, or `None` if the key was never set.
pub fn get(tables: &MemoryTables, key: &str) -> Option<Item> {
    tables.get(ITEMS, key.as_bytes()).unwrap().map(|item| codec::decode(&item).unwrap())
}

/// Reads the applied state from the tables of a [`TableMachine`].
pub fn read_applied(tables: &dyn TableRead) -> Result<AppliedState, Box<dyn Error + Send + Sync>> {
    Ok(decode_applied(tables.get(META, APPLIED)?))
}

fn encode_applied(applied: &AppliedState) -> Bytes {
    codec::encode(&(applied.position, applied.log_time, applied.hash, &applied.membership, &applied.duplicates))
        .unwrap()
}

fn decode_applied(stored: Option<Bytes>) -> AppliedState {
    let Some(stored) = stored else { return AppliedState::default() };
    let (position, log_time, hash, membership, duplicates) = codec::decode(&stored).unwrap();
    AppliedState { position, log_time, hash, membership, duplicates, ..AppliedState::default() }
}

/// A state machine that writes each batch of entries to these tables at once, and caches nothing.
pub struct TableMachine(pub Arc<MemoryTables>);

impl StateMachine for TableMachine {
    fn applied(&self) -> Result<AppliedState, StoreError> {
        Ok(decode_applied(self.0.get(META, APPLIED)?))
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        Ok(decode_applied(self.0.get_persisted(META, APPLIED)?).position.index)
    }

    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let (mut applied, mut batch) = (self.applied()?, TableBatch::default());
        let apply_one = |entry: &SharedEntry| match applied.advance(entry) {
            EntryAction::Execute(command) => {
                let Ok((key, value)) = codec::decode::<(String, Vec<u8>)>(command) else {
                    return Bytes::from("invalid command");
                };
                batch.put(ITEMS, key, codec::encode(&Item { value, version: entry.index.0 }).unwrap());
                Bytes::new()
            }
            EntryAction::Reply(reply) => reply,
        };
        let replies = entries.iter().map(apply_one).collect();
        batch.put(META, APPLIED, encode_applied(&applied));
        self.0.write(batch)?;
        Ok(replies)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.0.flush()
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        self.applied()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        let (applied, mut hasher) = (self.applied()?, DefaultHasher::new());
        (applied.hash, &applied.membership).hash(&mut hasher);
        self.0.scan(ITEMS, b"", None, &mut |key, item| {
            (key, item).hash(&mut hasher);
            ControlFlow::Continue(())
        })?;
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&hasher.finish().to_le_bytes());
        Ok(Box::new(move |_| Ok(Some((applied.position.index, digest)))))
    }
}
