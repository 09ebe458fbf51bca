//! Tells watches when the state machine has a new revision.

use std::sync::Arc;

use tokio::sync::{Semaphore, watch};

use super::contact::Contact;
use crate::backend::Backend;
use crate::error::Error;
use crate::read::Reader;

/// The maximum number of concurrent reads by lagging watches. It is low, so that the feed does not queue behind them.
const LAGGING_READS_MAX: usize = 2;

/// Tells watches about the state machine's new revisions. It is created separately from the service, because the state
/// machine starts first.
#[derive(Clone, Debug, Default)]
pub struct RevisionSignal(watch::Sender<State>);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// The newest revision; zero before the first.
    revision: u64,
    is_stopping: bool,
}

impl RevisionSignal {
    /// Returns a callback that the state machine must call with each new revision, once the revision is readable.
    pub fn announcer(&self) -> impl Fn(u64) + Send + 'static {
        let sender = self.0.clone();
        move |revision| sender.send_modify(|state| state.revision = revision)
    }

    pub(super) fn stop(&self) {
        self.0.send_modify(|state| state.is_stopping = true);
    }

    pub(super) fn check_running(&self) -> Result<(), Error> {
        if self.0.borrow().is_stopping { Err(stopping()) } else { Ok(()) }
    }
}

fn stopping() -> Error {
    Error::Stopping("the node is stopping; watch at another node from your last position".to_owned())
}

/// Where watches get their events.
pub(super) struct Source {
    pub(super) backend: Arc<Backend>,
    pub(super) reader: Arc<Reader>,
    pub(super) signal: RevisionSignal,
    pub(super) contact: Contact,
    pub(super) lagging_reads: Semaphore,
}

impl Source {
    pub(super) fn new(backend: Arc<Backend>, reader: Arc<Reader>, signal: RevisionSignal) -> Source {
        let (contact, lagging_reads) = (Contact::new(backend.clone()), Semaphore::new(LAGGING_READS_MAX));
        Source { backend, reader, signal, contact, lagging_reads }
    }

    /// Waits until the node has applied this revision. Fails if the node is stopping, or has lost contact with the leader.
    pub(super) async fn wait_for_revision(&self, revision: u64) -> Result<(), Error> {
        let mut states = self.signal.0.subscribe();
        // The revision at which the node started is never announced, so check the reader too.
        let is_reached = self.reader.revision() >= revision;
        tokio::select! {
            biased;
            _ = states.wait_for(|state| is_reached || state.is_stopping || state.revision >= revision) => {}
            error = self.contact.lost() => return Err(error),
        }
        self.signal.check_running()
    }
}
