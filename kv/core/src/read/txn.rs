//! Executes the read-only transactions of HTTP and the native protocol at this node alone.

use kv_api::{Command, Reply, Request, Txn};

use super::Reader;
use crate::auth::{Need, Principal};
use crate::error::Error;

impl Reader {
    /// Executes a valid transaction that has no writes. It is linearizable if it follows a barrier.
    ///
    /// # Errors
    /// [`Error::Auth`] if the principal may not read one of its keys or ranges.
    pub(crate) async fn txn(&self, principal: &Principal, txn: Txn) -> Result<Reply, Error> {
        let request = Request::from(Command::Txn(txn.clone()));
        self.auth.authorize(principal, Need::Write(&request)).await?;
        let reply = self.scans.run(move |kv| kv.read_txn(&txn)).await?;
        self.auth.permissions(principal).check(Need::Write(&request))?;
        reply.map_err(|error| self.backend.machine_error(error))
    }
}
