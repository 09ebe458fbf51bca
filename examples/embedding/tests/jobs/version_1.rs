//! The first release of a job queue.

mod server;

use std::collections::BTreeMap;

use quorate::{BoxError, Context, InMemoryStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Add { name: String, apply_ms: u64 },
    Finish { id: u64 },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue {
    waiting: BTreeMap<u64, String>,
    finished: Vec<String>,
}

impl InMemoryStateMachine for Queue {
    type Command = Command;
    type Reply = Result<u64, String>;

    fn apply(&mut self, command: Command, context: Context) -> Result<u64, String> {
        match command {
            Command::Add { name, apply_ms } => {
                std::thread::sleep(std::time::Duration::from_millis(apply_ms));
                self.waiting.insert(context.index.0, name);
            }
            Command::Finish { id } => self.finished.push(self.waiting.remove(&id).ok_or("unknown job")?),
        }
        Ok(context.index.0)
    }
}

fn main() -> Result<(), BoxError> {
    server::run(|queue: &Queue| queue.waiting.keys().take(64).map(|id| Command::Finish { id: *id }).collect())
}
