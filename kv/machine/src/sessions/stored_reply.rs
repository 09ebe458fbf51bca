//! The form in which a session keeps a reply in memory.

use std::borrow::Cow;

use kv_api::Reply;
use kv_api::mvcc::{self, Outcome};

use super::{REPLY_BYTES, reply_bytes};

#[derive(Debug)]
pub(crate) enum StoredReply {
    /// The reply to an mvcc put without a previous item. As a [`Reply`], it would need an allocation.
    MvccPut {
        revision: u64,
    },
    Whole(Reply),
}

impl StoredReply {
    pub(super) fn of(reply: &Reply) -> StoredReply {
        if let Reply::Mvcc(result) = reply
            && let Ok(mvcc::Reply { revision, outcome: Outcome::Put { previous: None } }) = &**result
        {
            return StoredReply::MvccPut { revision: *revision };
        }
        StoredReply::Whole(reply.clone())
    }

    pub(super) fn to_reply(&self) -> Cow<'_, Reply> {
        match self {
            StoredReply::MvccPut { revision } => {
                let reply = mvcc::Reply { revision: *revision, outcome: Outcome::Put { previous: None } };
                Cow::Owned(Reply::Mvcc(Box::new(Ok(reply))))
            }
            StoredReply::Whole(reply) => Cow::Borrowed(reply),
        }
    }

    /// Returns the reply if it contains the results of reads.
    pub(super) fn as_read_mut(&mut self) -> Option<&mut Reply> {
        match self {
            StoredReply::Whole(reply) => (reply.result_bytes() > 0).then_some(reply),
            StoredReply::MvccPut { .. } => None,
        }
    }

    /// Returns the size that the reply is charged against the limits.
    pub(super) fn bytes(&self) -> usize {
        match self {
            StoredReply::MvccPut { .. } => REPLY_BYTES,
            StoredReply::Whole(reply) => reply_bytes(reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_form_of_an_mvcc_put_has_the_same_reply_and_size() {
        let reply = Reply::Mvcc(Box::new(Ok(mvcc::Reply { revision: 4, outcome: Outcome::Put { previous: None } })));
        let stored = StoredReply::of(&reply);
        assert!(matches!(stored, StoredReply::MvccPut { revision: 4 }));
        assert_eq!((stored.bytes(), stored.to_reply().into_owned()), (reply_bytes(&reply), reply));
    }
}
