//! Deletes the keys of a range one page at a time, so that no command holds up the state machine for long.

use std::time::Duration;

use kv_api::mvcc::{Command, DeleteRange, Op, Outcome, Range};
use kv_api::{KeyRange, Reply, Request, SessionTag};

use super::Writer;
use crate::auth::{Need, Principal};
use crate::error::Error;

/// The number of keys in a page. A node deletes them in about 10 ms, and even the longest keys are within the limit of a command.
pub const DELETED_KEYS_MAX: u64 = 10_000;

impl Writer {
    /// Deletes about the first [`DELETED_KEYS_MAX`] keys of a range atomically. Returns the state machine's reply, and whether
    /// keys may be left.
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
    ) -> Result<(Reply, bool), Error> {
        let whole = delete(keys.clone());
        whole.check(&self.backend.settings.limits)?;
        self.auth.authorize(principal, Need::Op(&whole)).await?;
        // This read may be stale, since it only chooses the size of the page.
        let first = Range { limit: Some(DELETED_KEYS_MAX + 1), keys_only: true, ..Range::new(keys.clone()) };
        let (first, _) = self.reader.execute_for(principal, &Op::Range(first)).await?;
        let Outcome::Range { items, .. } = first.outcome else { unreachable!("a range returned {first:?}") };
        // The cast is exact.
        let end = items.into_iter().nth(DELETED_KEYS_MAX as usize).map(|after| after.key).or(keys.end.clone());
        let checked = self.check_mvcc(Command::Op(delete(KeyRange { end, ..keys.clone() }))).await?;
        let request = Request { session, ..checked.into_request() };
        let reply = self.propose(principal, vec![request], runtime::time::Instant::now() + timeout).await.remove(0)?;
        let has_more = match &reply {
            Reply::Mvcc(outcome) => {
                self.may_have_keys(keys, outcome.as_ref().as_ref().map_err(|it| *it)?.revision).await
            }
            _ => true,
        };
        Ok((reply, has_more))
    }

    /// Returns false if the range was empty at this revision. An earlier copy of a request may have chosen another page, and
    /// later keys must not keep a client deleting forever.
    async fn may_have_keys(&self, keys: KeyRange, revision: u64) -> bool {
        let count = Op::Range(Range { revision: revision.cast_signed(), count_only: true, ..Range::new(keys) });
        !self.reader.execute(&count).await.is_ok_and(|reply| matches!(reply.outcome, Outcome::Range { count: 0, .. }))
    }
}

fn delete(keys: KeyRange) -> Op {
    Op::DeleteRange(DeleteRange { keys, returns_previous: false })
}
