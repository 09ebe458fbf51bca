//! Measures the requests of a connection, including their time in the request queue. It reads the clock once per frame.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_api::wire::{ClientRequest, ClientResponse, Request, Response};
use kv_api::{Command, Reply};
use kv_core::Service;
use kv_core::metrics::{Interface, Operation, Outcome};
use runtime::time::Instant;

pub(super) struct RequestTimers {
    service: Arc<Service>,
    /// The outstanding requests by id. The request queue bounds their number.
    open: BTreeMap<u64, (Operation, Instant)>,
}

impl RequestTimers {
    pub(super) fn new(service: Arc<Service>) -> RequestTimers {
        RequestTimers { service, open: BTreeMap::new() }
    }

    pub(super) fn start(&mut self, requests: &[ClientRequest], now: Instant) {
        self.open.extend(requests.iter().map(|numbered| (numbered.id, (operation(&numbered.request), now))));
    }

    pub(super) fn stop(&mut self, responses: &[ClientResponse]) {
        let now = Instant::now();
        self.service.metrics().record(responses.iter().filter_map(|ClientResponse { id, response }| {
            let (operation, since) = self.open.remove(id)?;
            Some(((Interface::Native, operation, outcome(response)), now - since))
        }));
    }
}

impl Drop for RequestTimers {
    fn drop(&mut self) {
        let (now, open) = (Instant::now(), self.open.values().copied());
        let cancelled =
            open.map(|(operation, since)| ((Interface::Native, operation, Outcome::Cancelled), now - since));
        self.service.metrics().record(cancelled);
    }
}

fn operation(request: &Request) -> Operation {
    match request {
        Request::Get { .. } => Operation::Get,
        Request::Scan { .. } => Operation::Scan,
        Request::Write(write) => match write.command {
            Command::Put { .. } | Command::PutEphemeral { .. } => Operation::Put,
            Command::Append { .. } => Operation::Append,
            Command::Delete { .. } => Operation::Delete,
            Command::Txn(_) | Command::Mvcc(_) => Operation::Txn,
            Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. } => {
                Operation::Session
            }
        },
    }
}

/// Classifies a response with the same outcome as over HTTP.
fn outcome(response: &Response) -> Outcome {
    match response {
        Response::Failed(failure) => Outcome::of_status(failure.code.status()),
        Response::Got(_) | Response::Scanned(_) => Outcome::Ok,
        Response::Reply(reply) => match reply {
            Reply::Written { .. } | Reply::Deleted { .. } | Reply::Txn { .. } => Outcome::Ok,
            Reply::SessionOpened { .. } | Reply::KeptAlive { .. } | Reply::SessionClosed { .. } => Outcome::Ok,
            Reply::SessionFull { .. } => Outcome::Limited,
            Reply::Malformed => Outcome::Error,
            _ => Outcome::Rejected,
        },
    }
}
