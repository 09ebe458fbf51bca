//! The stored format of sessions and leases.
//!
//! ```text
//!   1 ‖ session            →  head: client, time to live, acknowledged number, last activity
//!   2 ‖ session ‖ page     →  the replies to 64 consecutive request numbers
//!   3                      →  the leader of the last `Expire` command, and since when
//!   4 ‖ lease as an owner  →  time to live, last renewal, user, time elapsed before an import
//!   5                      →  the latest bound on the ages of the renewals
//! ```
//!
//! Ids and pages are big endian, so that the records of a session are adjacent. A modified page is written as a whole,
//! and deleted when it is empty. So the table depends only on the log, not on when it was written. Each ephemeral item
//! names its [`Owner`].

use std::borrow::Cow;

use bytes::Bytes;
use consensus_api::{TableBatch, TableRead, codec};
use kv_api::{Reply, SessionId};
use serde::de::DeserializeOwned;

use super::expiry::LocalTimers;
use super::leases::LeaseRecord;
use super::{Head, ModifiedRecords, PAGE_NUMBERS, Session, Sessions};
use crate::error::KvError;
use crate::state::State;
use crate::state::owner::Owner;
use crate::tables::read;
use crate::tables::schema::SESSIONS;

const HEAD: u8 = 1;
const PAGE: u8 = 2;
const LEASE_LEADER: u8 = 3;
const LEASE: u8 = 4;
const AGE_BOUND: u8 = 5;

/// The length of a record's kind and session id.
const ID_END: usize = 17;

fn record_key(kind: u8, id: SessionId, rest: &[u8]) -> Bytes {
    [&[kind], &id.0.to_be_bytes()[..], rest].concat().into()
}

/// Reads the sessions from the tables, and finds their keys in the state.
pub(crate) fn load(tables: &(impl TableRead + ?Sized), state: &State) -> Result<Sessions, KvError> {
    let mut sessions = Sessions { timers: LocalTimers::after_load(state.log_time), ..Sessions::default() };
    for kind in [HEAD, PAGE, LEASE_LEADER, LEASE, AGE_BOUND] {
        read::scan(tables, SESSIONS, &[kind], Some(&[kind + 1]), |key, value| {
            load_record(&mut sessions, kind, key, value).map(std::ops::ControlFlow::Continue)
        })?;
    }
    for (key, owner) in state.owned_keys() {
        if !sessions.add_key(owner, &Bytes::copy_from_slice(key)) {
            let reason = format!("its owner, {owner}, does not exist");
            return Err(KvError::damaged(format!("the item \"{}\"", key.escape_ascii()), reason));
        }
    }
    Ok(sessions)
}

fn load_record(sessions: &mut Sessions, kind: u8, key: &[u8], value: &[u8]) -> Result<(), KvError> {
    if kind == LEASE_LEADER {
        sessions.leases.set_leader(decoded(key, value)?);
        return Ok(());
    }
    if kind == AGE_BOUND {
        sessions.age_bound = Some(decoded(key, value)?);
        return Ok(());
    }
    let id = id_in(key)?;
    if kind == LEASE {
        let Owner::Lease(lease) = Owner::from_stored(id) else { return Err(damaged(key, "its id is not a lease id")) };
        let record = decoded::<LeaseRecord>(key, value)?;
        sessions.leases.insert(lease, record);
        return Ok(());
    }
    if kind == HEAD {
        sessions.insert(id, decoded(key, value)?);
        return Ok(());
    }
    for (number, reply) in decoded::<Vec<(u64, Reply)>>(key, value)? {
        if !sessions.restore_reply(id, number, reply) {
            return Err(damaged(key, "a reply is stored twice, or its session is not open"));
        }
    }
    Ok(())
}

/// Parses the session id in a record's key.
fn id_in(key: &[u8]) -> Result<SessionId, KvError> {
    let id = key.get(1..ID_END).and_then(|id| <[u8; 16]>::try_from(id).ok()).map(u128::from_be_bytes);
    id.map(SessionId).ok_or_else(|| damaged(key, "its key is too short"))
}

fn damaged(key: &[u8], reason: impl ToString) -> KvError {
    KvError::damaged(format!("the session or lease record \"{}\"", key.escape_ascii()), reason)
}

fn decoded<R: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<R, KvError> {
    codec::decode(value).map_err(|error| damaged(key, error))
}

/// Adds all records modified since the last call to the batch.
pub(crate) fn write_modified(sessions: &mut Sessions, batch: &mut TableBatch) -> Result<(), KvError> {
    let ModifiedRecords { heads, pages, has_age_bound } = std::mem::take(&mut sessions.modified);
    if let Some(bound) = sessions.age_bound.filter(|_| has_age_bound) {
        batch.put(SESSIONS, vec![AGE_BOUND], codec::encode(&bound)?);
    }
    for id in heads {
        let head: Option<&Head> = sessions.open.get(&id).map(|session| &session.head);
        batch.changes.push((SESSIONS, record_key(HEAD, id, &[]), head.map(codec::encode).transpose()?));
    }
    for (id, page) in pages {
        let replies = sessions.open.get(&id).map(|session| page_of(session, page)).unwrap_or_default();
        let value = if replies.is_empty() { None } else { Some(codec::encode(&replies)?) };
        batch.changes.push((SESSIONS, record_key(PAGE, id, &page.to_be_bytes()), value));
    }
    let leases = &mut sessions.leases;
    if std::mem::take(&mut leases.is_leader_modified) {
        batch.put(SESSIONS, vec![LEASE_LEADER], codec::encode(&leases.leader())?);
    }
    for id in std::mem::take(&mut leases.modified) {
        let value = leases.record(id).map(codec::encode).transpose()?;
        batch.changes.push((SESSIONS, record_key(LEASE, Owner::Lease(id).to_stored(), &[]), value));
    }
    Ok(())
}

fn page_of(session: &Session, page: u64) -> Vec<(u64, Cow<'_, Reply>)> {
    let first = page * PAGE_NUMBERS;
    // Inclusive, because the last page ends with `u64::MAX`.
    let page = session.replies.range(first..=first + (PAGE_NUMBERS - 1));
    page.map(|(number, stored)| (number, stored.to_reply())).collect()
}
