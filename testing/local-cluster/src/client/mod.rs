//! One client trait with an implementation for each API of the service. Keys and values are text.

mod access;
mod command_line;
mod grpc;
mod http;
mod native;

use async_trait::async_trait;
use kv_client::Change;

use crate::failure::Failure;

pub use access::{Access, Api};

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets the value.
    Put(String),
    /// Appends to the value, and creates the key if it does not exist.
    Append(String),
    /// Deletes the key. It succeeds if the key does not exist.
    Delete,
    /// Compares and swaps the value.
    Cas {
        /// The value that the key must have, or `None` if the key must not exist.
        from: Option<String>,
        /// The new value.
        to: String,
    },
}

/// A change that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The key that changed.
    pub key: String,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<String>,
}

/// A connected client of any API. Every method fails with a [`Failure`], at the latest after the timeout of its
/// [`Access`].
#[async_trait]
pub trait ApiClient: Send + Sync {
    /// Reads a key linearizably. Returns `None` if the key does not exist.
    async fn get(&self, key: &str) -> Result<Option<String>, Failure>;

    /// Writes a key.
    async fn write(&self, key: &str, write: &Write) -> Result<(), Failure>;

    /// Opens another session, or grants a lease in etcd's API, and leaves it to expire.
    async fn open_session(&self) -> Result<(), Failure>;

    /// Watches the keys with a prefix, from a revision on. A rejection may surface only in [`ApiWatch::next`].
    async fn watch(&self, prefix: &str, from_revision: u64) -> Result<Box<dyn ApiWatch>, Failure>;

    /// Returns whether the API has [`Write::Append`].
    fn can_append(&self) -> bool {
        true
    }
}

/// A watch that resumes at another node if its node fails.
#[async_trait]
pub trait ApiWatch: Send {
    /// Waits for the next change, without a time limit.
    async fn next(&mut self) -> Result<Event, Failure>;
}

impl From<Change> for Event {
    fn from(change: Change) -> Event {
        Event { revision: change.revision, key: text(&change.key), value: change.item.map(|item| text(&item.value)) }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Access {
    /// Creates a client of this API.
    ///
    /// # Errors
    /// [`Api::Native`] fails if it cannot connect, [`Api::HttpSession`] if it cannot open its session, and [`Api::Etcd`] if
    /// no node has a port for that API.
    pub async fn connect(&self, api: Api) -> Result<Box<dyn ApiClient>, Failure> {
        Ok(match api {
            Api::Native => Box::new(native::Native::connect(self.native()).await?),
            Api::Http => Box::new(http::Http::new(self.http()?, self.timeout)),
            Api::HttpSession => Box::new(http::Http::new(self.http()?, self.timeout).in_session().await?),
            Api::Etcd => Box::new(grpc::GrpcClient::new(self)?),
            Api::CommandLine => Box::new(command_line::CommandLine(self.clone())),
        })
    }
}
