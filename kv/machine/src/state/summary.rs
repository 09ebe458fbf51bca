//! The revision, sizes, users and members, which stay readable during a [long write](super::store::Store::write_long).

use std::borrow::Cow;
use std::sync::Arc;

use consensus_api::AppliedMembership;

use super::history::retention::HistoryUsage;
use super::{MvccState, State};
use crate::auth::AuthState;

#[derive(Debug)]
pub(crate) struct Summary<'a> {
    pub(crate) revision: u64,
    pub(crate) restored_at: u64,
    pub(crate) key_count: usize,
    pub(crate) index_bytes: usize,
    pub(crate) items_bytes: u64,
    pub(crate) blocks_bytes: u64,
    pub(crate) history: HistoryUsage,
    pub(crate) auth: Cow<'a, Arc<AuthState>>,
    pub(crate) membership: Option<Cow<'a, AppliedMembership>>,
    pub(crate) mvcc: Option<Cow<'a, MvccState>>,
}

impl Summary<'_> {
    // Most callers use one field; inlining lets the compiler skip the others.
    #[inline]
    pub(crate) fn of(state: &State) -> Summary<'_> {
        Summary {
            revision: state.revision,
            restored_at: state.restored_at,
            key_count: state.key_count(),
            index_bytes: state.index_bytes(),
            items_bytes: state.items_bytes,
            blocks_bytes: state.blocks.remaining_bytes,
            history: state.history_usage(),
            auth: Cow::Borrowed(&state.auth),
            membership: state.membership.as_ref().map(Cow::Borrowed),
            mvcc: state.mvcc.as_ref().map(Cow::Borrowed),
        }
    }

    pub(crate) fn copy_of(state: &State) -> Summary<'static> {
        let Summary { revision, restored_at, key_count, index_bytes, items_bytes, blocks_bytes, history, .. } =
            Summary::of(state);
        let auth = Cow::Owned(state.auth.clone());
        let (membership, mvcc) = (state.membership.clone().map(Cow::Owned), state.mvcc.clone().map(Cow::Owned));
        Summary {
            revision,
            restored_at,
            key_count,
            index_bytes,
            items_bytes,
            blocks_bytes,
            history,
            auth,
            membership,
            mvcc,
        }
    }
}
