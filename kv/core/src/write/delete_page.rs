//! Deletes the keys of a range one page at a time, so that neither the state machine nor a watch has to take much at once.
//!
//! **Every copy of a request in a session gets the same result**, although each copy chooses its own page. So the form of the
//! command, and with it the stored reply, tells whether keys are left:
//!
//! | the page is | the command is |
//! | --- | --- |
//! | empty | an empty native transaction, which does not count as a use of etcd's API |
//! | the rest of the range | a range delete |
//! | a part of the range | a transaction with a range delete |

use std::time::Duration;

use kv_api::mvcc::{self, DeleteRange, Op, Outcome, Txn};
use kv_api::protocol::Consistency;
use kv_api::{Command, DeletedPage, KeyRange, Reply, Request, SessionTag};
use kv_machine::ScanLimits;
use runtime::time::Instant;

use super::Writer;
use crate::auth::{Need, Principal};
use crate::error::Error;

/// The limits of a page. The number of keys bounds how long other commands wait. The size lets the events, with their
/// previous values, fit into the 4 MiB that gRPC clients accept by default.
pub const DELETED_PAGE: ScanLimits = ScanLimits { items_max: 10_000, bytes_max: 3 << 19 };

impl Writer {
    /// Deletes the first [page](DELETED_PAGE) of a range atomically. Pass the reply to [`deleted_page`].
    ///
    /// # Errors
    /// [`Error::Mvcc`] if a bound is empty or too long, and the errors of [`Writer::execute`]. The principal needs the role to
    /// write the whole range.
    pub async fn delete_page(
        &self,
        principal: &Principal,
        keys: KeyRange,
        session: Option<SessionTag>,
        timeout: Duration,
    ) -> Result<Reply, Error> {
        let (deadline, whole) = (Instant::now() + timeout, delete(keys.clone()));
        whole.check(&self.backend.settings.limits)?;
        self.reader.barrier(Consistency::Linearizable, timeout).await?;
        self.auth.authorize(principal, Need::Op(&whole)).await?;
        let range = keys.clone();
        let op = match self.reader.state(move |kv| kv.page_extent(&range, DELETED_PAGE)).await? {
            (0, _) => None,
            (_, None) => Some(whole),
            (_, end) => Some(Op::Txn(Txn { then: vec![delete(KeyRange { end, ..keys })], ..Txn::default() })),
        };
        let command = match op {
            Some(op) => self.check_mvcc(mvcc::Command::Op(op)).await?.into_request().command,
            None => Command::Txn(kv_api::Txn::new()),
        };
        match self.propose(principal, vec![Request { session, command }], deadline).await.remove(0)? {
            Reply::Mvcc(outcome) => Ok(Reply::Mvcc(Box::new(Ok((*outcome)?)))),
            reply => Ok(reply),
        }
    }
}

/// Returns the result in a reply of [`Writer::delete_page`], or `None` if the reply is a rejection or that of another command.
pub fn deleted_page(reply: &Reply) -> Option<DeletedPage> {
    let mvcc::Reply { revision, outcome } = match reply {
        Reply::Txn { revision, results, .. } if results.is_empty() => {
            return Some(DeletedPage { deleted: 0, more: false, revision: *revision });
        }
        Reply::Mvcc(outcome) => (**outcome).as_ref().ok()?,
        _ => return None,
    };
    let (outcome, more) = match outcome {
        Outcome::Txn { replies, .. } => (&replies.first()?.outcome, true),
        outcome => (outcome, false),
    };
    let Outcome::DeleteRange { deleted, .. } = *outcome else { return None };
    Some(DeletedPage { deleted, more, revision: *revision })
}

fn delete(keys: KeyRange) -> Op {
    Op::DeleteRange(DeleteRange { keys, returns_previous: false })
}
