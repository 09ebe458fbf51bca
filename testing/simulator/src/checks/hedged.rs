//! The reference for hedged commands: a command takes effect unless it is a second copy, its origin has given it up, or
//! it is from before the origin's last known start. The reference is separate from the engines' filter, which the checks
//! must not trust, and it remembers every command.

use std::collections::BTreeMap;

use consensus_api::{Entry, NodeId, Payload, RequestId, Serial};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(super) struct HedgedCommands {
    origins: BTreeMap<NodeId, Origin>,
}

#[derive(Debug, Default)]
struct Origin {
    boot: u64,
    given_up_below: u64,
    applied: BTreeMap<u64, RequestId>,
}

impl HedgedCommands {
    /// Records the next chosen entry, and returns whether it takes effect.
    pub(super) fn chosen(&mut self, entry: &Entry) -> Result<bool, Violation> {
        match &entry.payload {
            Payload::Hedged { id, serial, .. } => return self.command_chosen(*id, *serial),
            Payload::Membership { .. } | Payload::StopSign { .. } => self.origins.clear(),
            _ => {}
        }
        Ok(true)
    }

    fn command_chosen(&mut self, id: RequestId, serial: Serial) -> Result<bool, Violation> {
        let origin = self.origins.entry(id.origin).or_default();
        if id.boot > origin.boot {
            *origin = Origin { boot: id.boot, ..Origin::default() };
        }
        if id.boot < origin.boot {
            return Ok(false);
        }
        match origin.applied.get(&serial.number) {
            Some(first) if *first != id => violated!("requests", "{first} and {id} both have number {}", serial.number),
            Some(_) => Ok(false),
            None if serial.number < origin.given_up_below => Ok(false),
            None => {
                origin.applied.insert(serial.number, id);
                origin.given_up_below = origin.given_up_below.max(serial.pending_from);
                Ok(true)
            }
        }
    }
}
