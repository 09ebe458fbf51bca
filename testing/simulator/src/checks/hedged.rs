//! The reference for hedged commands: a command takes effect unless it is a second copy, its process has given it up, or
//! it was created before the last entry that a bounded filter must have forgotten. The reference is separate from the
//! engines' filter, which the checks must not trust, and it remembers every number of a process.

use std::collections::BTreeMap;

use consensus_api::{Entry, LogIndex, NodeId, PROCESSES_MAX, Payload, RequestId, Serial};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(super) struct HedgedCommands {
    processes: BTreeMap<(NodeId, u64), Process>,
    forgotten_through: LogIndex,
}

#[derive(Debug, Default)]
struct Process {
    last_index: LogIndex,
    given_up_below: u64,
    applied: BTreeMap<u64, RequestId>,
}

impl HedgedCommands {
    /// Records the next chosen entry, and returns whether it takes effect.
    pub(super) fn chosen(&mut self, entry: &Entry) -> Result<bool, Violation> {
        match &entry.payload {
            Payload::Hedged { id, serial, .. } => return self.command_chosen(entry.index, *id, *serial),
            Payload::StopSign { .. } => (self.processes, self.forgotten_through) = (BTreeMap::new(), entry.index),
            _ => {}
        }
        Ok(true)
    }

    fn command_chosen(&mut self, index: LogIndex, id: RequestId, serial: Serial) -> Result<bool, Violation> {
        if serial.after >= index {
            return violated!("requests", "{id} is chosen at {index}, but names {} as committed before", serial.after);
        }
        if serial.after < self.forgotten_through {
            return Ok(false);
        }
        let process = self.processes.entry((id.origin, id.boot)).or_default();
        match process.applied.get(&serial.number) {
            Some(first) if *first != id => violated!("requests", "{first} and {id} both have number {}", serial.number),
            Some(_) => Ok(false),
            None if serial.number < process.given_up_below => Ok(false),
            None => {
                process.applied.insert(serial.number, id);
                (process.last_index, process.given_up_below) = (index, process.given_up_below.max(serial.pending_from));
                self.forget_oldest_process();
                Ok(true)
            }
        }
    }

    fn forget_oldest_process(&mut self) {
        if self.processes.len() > PROCESSES_MAX {
            let oldest = self.processes.values().map(|process| process.last_index).min().unwrap_or_default();
            self.processes.retain(|_, process| process.last_index > oldest);
            self.forgotten_through = oldest;
        }
    }
}
