//! Reserves memory for a multi-version range before its values are loaded.
//!
//! The size of a result is known only while it is built. So a read first runs with a small limit and no reservation,
//! which is enough for most reads. If the result is larger, the read reserves memory for the next limit and runs again.

use std::sync::Arc;

use kv_api::Quantity;
use kv_api::mvcc::{Op, Rejection, Reply};
use kv_machine::mvcc::READ_RESULT_BYTES_MAX;

use super::Reader;
use crate::error::Error;
use crate::fairness::Account;
use crate::memory::Reservation;

/// A result up to this size needs no reservation, because the number of reading threads is limited.
const FREE_BYTES: usize = 1 << 20;
/// The limits of the further attempts. There are few of them, because each attempt visits all keys of the range.
const RESERVED_BYTES: [usize; 2] = [8 << 20, READ_RESULT_BYTES_MAX];
/// A result and its encoded form exist at the same time.
const COPIES: usize = 2;

impl Reader {
    pub(super) async fn read_ranges(&self, account: Account, op: Op) -> Result<(Reply, Reservation), Error> {
        let op = Arc::new(op);
        let mut outcome = self.read_within(account, op.clone(), FREE_BYTES, Reservation::default()).await;
        for bytes_max in RESERVED_BYTES {
            if !matches!(outcome, Err(Error::Mvcc(Rejection::TooLarge { what: Quantity::ResultBytes, .. }))) {
                break;
            }
            let results = self.results.for_account(account);
            let reservation = results.reserve(COPIES * bytes_max, self.backend.settings.request_timeout).await?;
            outcome = self.read_within(account, op.clone(), bytes_max, reservation).await;
        }
        outcome
    }

    async fn read_within(
        &self,
        account: Account,
        op: Arc<Op>,
        bytes_max: usize,
        reservation: Reservation,
    ) -> Result<(Reply, Reservation), Error> {
        let permit = self.ranges_of_users.acquire(account).await;
        // A read that has begun continues if its client leaves, so it must own the permit and the reservation.
        self.run(&self.ranges, move |kv| {
            let _permit = permit;
            let reply = kv.read_within(&op, bytes_max)?;
            Ok(reply.map(|reply| (reply, reservation)))
        })
        .await
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use kv_api::mvcc::{Outcome, Range};
    use kv_api::protocol::ErrorCode;
    use kv_api::{Command, Expect, KeyRange};

    use super::*;
    use crate::testing::{FakeLog, anonymous};

    #[tokio::test(start_paused = true)]
    async fn a_large_range_waits_for_memory_and_a_small_range_does_not() {
        let (service, principal) = (FakeLog::alone().service(), anonymous());
        for key in ["a1", "a2", "a3", "b1"] {
            let put = Command::Put { key: key.into(), value: vec![b'v'; 500_000].into(), expect: Expect::Any };
            service.write().execute(&principal, put.into(), Duration::from_secs(5)).await.unwrap();
        }
        let [large, small] = ["a", "b"].map(|prefix| Op::Range(Range::new(KeyRange::prefix(prefix))));
        let (reader, results) = (service.read(), &service.memory().results);
        let others = results.try_reserve(usize::MAX).unwrap();
        assert_eq!(reader.execute_for(&principal, &small).await.unwrap().1.bytes(), 0);
        assert_eq!(reader.execute_for(&principal, &large).await.err().unwrap().code(), ErrorCode::TooBusy);
        drop(others);
        let (reply, _reservation) = reader.execute_for(&principal, &large).await.unwrap();
        assert!(matches!(reply.outcome, Outcome::Range { items, .. } if items.len() == 3));
        assert_eq!(results.reserved_bytes(), COPIES * RESERVED_BYTES[0]);
    }
}
