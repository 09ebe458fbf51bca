//! The second release of the job queue. It adds a command before the others, adds a field, and rewords a reply.

mod server;

use std::collections::{BTreeMap, HashSet};

use quorate::{BoxError, Context, InMemoryStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Archive,
    Add { name: String, apply_ms: u64 },
    Finish { id: u64 },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue {
    #[serde(default)]
    archived: HashSet<(usize, String)>,
    waiting: BTreeMap<u64, String>,
    finished: Vec<String>,
}

impl InMemoryStateMachine for Queue {
    type Command = Command;
    type Reply = Result<u64, String>;

    const VERSION: u32 = 2;

    fn required_version(command: &Command) -> u32 {
        match command {
            Command::Archive => 2,
            Command::Add { .. } | Command::Finish { .. } => 1,
        }
    }

    fn apply(&mut self, command: Command, context: Context) -> Result<u64, String> {
        match command {
            Command::Archive => self.archived.extend((self.archived.len()..).zip(self.finished.drain(..))),
            Command::Add { name, apply_ms } => {
                std::thread::sleep(std::time::Duration::from_millis(apply_ms));
                self.waiting.insert(context.index.0, name);
            }
            Command::Finish { id } => self.finished.push(self.waiting.remove(&id).ok_or("no such job is waiting")?),
        }
        Ok(context.index.0)
    }
}

fn main() -> Result<(), BoxError> {
    server::run(|queue: &Queue| queue.waiting.keys().take(64).map(|id| Command::Finish { id: *id }).collect())
}
