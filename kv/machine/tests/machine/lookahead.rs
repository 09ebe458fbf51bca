//! A reply from the lookahead is the reply that the entry gets when it is applied.

use bytes::Bytes;
use consensus_api::session::AgeBound;
use consensus_api::{LogTime, SeededRandom, SharedEntry, StateMachine};
use kv_machine::mvcc::{self, LeaseCommand, LeaseId, Op, Put};
use kv_machine::{
    AuthChange, AuthState, Batch, Command, Expect, Expiry, Grant, Replies, Reply, Request, SessionId, SessionTag,
    UNCERTAIN_RENEWAL, User, UserRole,
};

use crate::test_kv::{TestKv, entry, payload, put};

const USER: u32 = 1;

/// Writes a random log for a few sessions and leases, and records its replies.
struct Log {
    kv: TestKv,
    sessions: Vec<SessionId>,
    entries: Vec<SharedEntry>,
    replies: Vec<Bytes>,
}

impl Log {
    fn of(random: &mut SeededRandom) -> Log {
        let mut log = Log { kv: TestKv::new(), sessions: vec![SessionId(0)], entries: Vec::new(), replies: Vec::new() };
        let grants = vec![Grant::on_prefix(UserRole::Write, "own")];
        let user = User { id: USER, grants, ..User::default() };
        log.push(log.kv.reader().auth().encode_change(&AuthChange::PutUser { name: "ada".into(), user }).unwrap());
        for _ in 0..150 {
            let data = log.draw(&log.kv.reader().auth(), random);
            log.push(data);
        }
        log
    }

    fn push(&mut self, data: Bytes) {
        let mut next = consensus_api::Entry::clone(&entry(self.entries.len() as u64 + 1, payload(data)));
        next.log_time = LogTime { millis: 500 * next.index.0 };
        self.entries.push(next.into());
        let reply = self.kv.machine.apply(&self.entries[self.entries.len() - 1..]).unwrap().remove(0);
        for reply in Replies::decode(&reply).into_iter().flat_map(|it| it.replies) {
            self.sessions.extend(if let Reply::SessionOpened { session, .. } = reply { Some(session) } else { None });
        }
        self.replies.push(reply);
    }

    fn draw(&self, users: &AuthState, random: &mut SeededRandom) -> Bytes {
        let (kind, lease) = (random.below(40), LeaseId(1 + random.below(2).cast_signed()));
        let session = *self.sessions.iter().rev().nth(random.below(2) as usize).unwrap_or(&SessionId(0));
        let (ttl_s, number) = (2 + random.below(3), [1, 1 << 40][random.below(2) as usize]);
        let of_user = |command| Command::from(mvcc::Command::UserLease { user: USER, command });
        let command = match kind {
            0 => return users.encode_change(&AuthChange::SetEnabled(!users.is_enabled)).unwrap(),
            1 | 2 => {
                let bound = AgeBound { renewed_before: LogTime { millis: self.kv.now() }, ..AgeBound::default() };
                return Expiry { owners: vec![session, lease.as_owner()], bound }.encode().unwrap();
            }
            3 => {
                let (tag, command) = (SessionTag { session, number, acked_below: 1 }, put("k", "v", Expect::Any));
                return users.encode_batch(&Batch { requests: vec![Request { session: Some(tag), command }] }).unwrap();
            }
            4..7 => Command::open_session(1000 * ttl_s),
            7 => Command::CloseSession { session },
            8 | 29..32 => Command::KeepAlive { session, ttl_ms: Some(1000 * ttl_s), acked_below: 0 },
            9 => Command::KeepAlive { session, ttl_ms: None, acked_below: number },
            10..14 => of_user(LeaseCommand::Grant { lease, ttl_s }),
            14 => mvcc::Command::Lease(LeaseCommand::Revoke { lease }).into(),
            15..18 => {
                let (key, value, lease) = ("other".into(), Some("v".into()), (kind == 15).then_some(lease));
                mvcc::Command::Op(Op::Put(Put { key, value, lease, keeps_lease: false, returns_previous: false }))
                    .into()
            }
            18 | 19 => {
                let (key, value, lease) = ("own".into(), Some("v".into()), Some(lease));
                let op = Op::Put(Put { key, value, lease, keeps_lease: false, returns_previous: false });
                mvcc::Command::UserOp { user: USER, op }.into()
            }
            20..29 => Command::KeepAlive { session, ttl_ms: None, acked_below: 0 },
            _ => of_user(LeaseCommand::Renew { lease }),
        };
        users.encode_batch(&Batch { requests: vec![command.into()] }).unwrap()
    }
}

fn without_revision(reply: &[u8]) -> Option<Reply> {
    Some(match Reply::decode(reply).ok()? {
        Reply::Mvcc(outcome) => Reply::Mvcc(Box::new(outcome.map(|reply| mvcc::Reply { revision: 0, ..reply }))),
        reply => reply,
    })
}

#[test]
fn an_uncertain_renewal_delays_no_other_renewal_and_harmless_requests_leave_a_renewal_certain() {
    let mut kv = TestKv::new();
    let user = User { id: USER, grants: vec![Grant::on_prefix(UserRole::Write, "own")], ..User::default() };
    for change in [AuthChange::PutUser { name: "ada".into(), user }, AuthChange::SetEnabled(true)] {
        kv.apply_next(payload(kv.reader().auth().encode_change(&change).unwrap()));
    }
    let users = kv.reader().auth();
    let batch = |commands: Vec<Command>| {
        users.encode_batch(&Batch { requests: commands.into_iter().map(Request::from).collect() }).unwrap()
    };
    let of_user = |command| Command::from(mvcc::Command::UserLease { user: USER, command });
    let [kept, revoked] = [LeaseId(1), LeaseId(2)];
    for lease in [kept, revoked] {
        kv.run_bytes(batch(vec![of_user(LeaseCommand::Grant { lease, ttl_s: 5 })]));
    }
    let Reply::SessionOpened { session, .. } = kv.run_bytes(batch(vec![Command::open_session(5000)])) else { panic!() };
    let (key, value, lease) = ("own".into(), Some("v".into()), Some(kept));
    let op = Op::Put(Put { key, value, lease, keeps_lease: false, returns_previous: false });
    let earlier =
        vec![mvcc::Command::UserOp { user: USER, op }.into(), of_user(LeaseCommand::Revoke { lease: revoked })];
    let mut renewals = Vec::from([kept, revoked].map(|lease| of_user(LeaseCommand::Renew { lease })));
    renewals.extend([session, SessionId(9)].map(|session| Command::KeepAlive {
        session,
        ttl_ms: Some(5000),
        acked_below: 0,
    }));
    let next = kv.applied_index().0 + 1;
    let unapplied = [entry(next, payload(batch(earlier))), entry(next + 1, payload(batch(renewals)))];
    let replies =
        Replies::decode(&kv.machine.lookahead().unwrap()(&unapplied, &unapplied[1]).unwrap()).unwrap().replies;
    assert_eq!(Vec::from_iter(replies.iter().map(|reply| *reply == UNCERTAIN_RENEWAL)), [false, true, false, true]);
}

/// The state is before, among or after the entries that are not reported as applied.
#[test]
fn a_reply_is_right_wherever_the_state_machine_is() {
    let (mut renewed_sessions, mut renewed_leases) = (0, 0);
    for seed in 0..200 {
        let mut random = SeededRandom::new(seed);
        let (log, mut kv) = (Log::of(&mut random), TestKv::new());
        let mut lookahead = kv.machine.lookahead().unwrap();
        let (mut reported, mut applied, mut emitted) = (0, 0, 0);
        while emitted < log.entries.len() {
            emitted = log.entries.len().min(emitted + 1 + random.below(4) as usize);
            for _ in 0..random.below((emitted - applied) as u64 + 1) {
                applied += kv.machine.apply(&log.entries[applied..=applied]).unwrap().len();
            }
            reported += random.below((applied - reported) as u64 + 1) as usize;
            for at in reported..emitted {
                let Some(reply) = lookahead(&log.entries[reported..emitted], &log.entries[at]) else { continue };
                let reply = without_revision(&reply);
                assert_eq!(reply, without_revision(&log.replies[at]), "seed {seed}, entry {}", at + 1);
                renewed_sessions += usize::from(matches!(reply, Some(Reply::KeptAlive { .. })));
                renewed_leases += usize::from(matches!(reply, Some(Reply::Mvcc(outcome)) if outcome.is_ok()));
            }
        }
    }
    assert!(renewed_sessions.min(renewed_leases) > 500, "{renewed_sessions} and {renewed_leases}");
}
