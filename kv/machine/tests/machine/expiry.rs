//! Sessions and leases end by the timers of a node, whatever the timestamps of the entries are.

use bytes::Bytes;
use consensus_api::{Data, MonoTime, Payload, RequestId, SeededRandom};
use kv_machine::mvcc::{self, LeaseCommand, LeaseId};
use kv_machine::{Batch, Command, Expiry, Reply, SessionId};

use crate::test_kv::TestKv;

const TTL_MS: u64 = 2_000;
const POLL_MS: u64 = 25;
const LEASE: LeaseId = LeaseId(1);

/// A leader with one session and one lease.
struct Leader {
    kv: TestKv,
    session: SessionId,
    now_ms: u64,
}

impl Leader {
    fn new() -> Leader {
        let mut leader = Leader { kv: TestKv::new(), session: SessionId(0), now_ms: 0 };
        leader.kv.at(0);
        let Reply::SessionOpened { session, .. } = leader.execute(Command::open_session(TTL_MS)) else { panic!() };
        leader.execute(mvcc::Command::Lease(LeaseCommand::Grant { lease: LEASE, ttl_s: TTL_MS / 1000 }).into());
        Leader { session, ..leader }
    }

    fn execute(&mut self, command: Command) -> Reply {
        let entry = self.kv.reader().auth().encode_batch(&Batch { requests: vec![command.into()] });
        self.kv.run_bytes(entry.unwrap())
    }

    fn renew(&mut self) {
        self.execute(Command::KeepAlive { session: self.session, ttl_ms: None, acked_below: 0 });
        self.execute(mvcc::Command::Lease(LeaseCommand::Renew { lease: LEASE }).into());
    }

    fn poll(&mut self) -> Option<Expiry> {
        self.poll_beside(&[])
    }

    fn poll_beside(&mut self, pending: &[Expiry]) -> Option<Expiry> {
        self.now_ms += POLL_MS;
        let clock = || MonoTime::from_micros(1000 * self.now_ms);
        let is_done = self.kv.reader().try_poll_expiry(clock);
        let expiry = self.kv.reader().poll_expiry(clock, Some(pending));
        assert!(!is_done || expiry.is_none(), "the short poll has missed {expiry:?}");
        expiry
    }

    fn apply(&mut self, expiry: &Expiry) {
        let data = Data(expiry.encode().unwrap());
        assert_eq!(self.kv.apply_next(Payload::Command { id: RequestId::default(), data }), Bytes::new());
    }

    /// Ticks in step with the clock, until an expiry is due.
    fn next_expiry(&mut self) -> Expiry {
        loop {
            self.kv.tick(self.kv.now() + POLL_MS);
            if let Some(expiry) = self.poll().filter(|expiry| !expiry.owners.is_empty()) {
                return expiry;
            }
        }
    }

    fn owners(&self) -> usize {
        self.kv.reader().open_sessions(None, 9).sessions.len() + self.kv.reader().leases().len()
    }
}

#[test]
fn nothing_ends_early_although_the_log_time_jumps_and_expiries_are_late() {
    for seed in 0..50 {
        let (mut random, mut leader) = (SeededRandom::new(seed), Leader::new());
        let (mut renewed_at_ms, mut proposed) = (0, Vec::new());
        while leader.owners() == 2 {
            leader.kv.tick(leader.kv.now() + [0, POLL_MS, 10 * TTL_MS][random.below(3) as usize]);
            match random.below(100) {
                0 => {
                    leader.renew();
                    renewed_at_ms = leader.now_ms;
                }
                1..5 if !proposed.is_empty() => leader.apply(&proposed[random.below(proposed.len() as u64) as usize]),
                _ => proposed.extend(leader.poll()),
            }
            if random.below(300) == 0 {
                leader.kv = leader.kv.restart();
            }
        }
        assert!(leader.now_ms - renewed_at_ms >= TTL_MS, "seed {seed}: after {} ms", leader.now_ms - renewed_at_ms);
    }
}

#[test]
fn an_expiry_is_due_within_two_polls() {
    let mut leader = Leader::new();
    let expiry = leader.next_expiry();
    assert!((TTL_MS..=TTL_MS + 2 * POLL_MS).contains(&leader.now_ms), "{}", leader.now_ms);
    leader.apply(&expiry);
    assert_eq!(leader.owners(), 0);
}

#[test]
fn an_owner_does_not_wait_for_the_pending_expiry_of_another() {
    let mut leader = Leader::new();
    let all = leader.next_expiry();
    let [first, second] = [0, 1].map(|at| Expiry { owners: vec![all.owners[at]], ..all.clone() });
    let next = leader.poll_beside(std::slice::from_ref(&first));
    assert_eq!(next.map(|expiry| expiry.owners).as_ref(), Some(&second.owners));
    assert_eq!(leader.poll_beside(&[first, second]), None);
}

#[test]
fn a_renewal_that_precedes_its_expiry_in_the_log_wins() {
    let mut leader = Leader::new();
    let expiry = leader.next_expiry();
    leader.renew();
    leader.kv.at(100 * TTL_MS);
    leader.apply(&expiry);
    assert_eq!(leader.owners(), 2);
}

#[test]
fn the_timers_stop_two_ticks_after_the_last_entry() {
    let mut leader = Leader::new();
    assert!((0..1_000).all(|_| leader.poll().is_none()));
    let outage_ended_at_ms = leader.now_ms;
    leader.kv.tick(100 * TTL_MS);
    leader.next_expiry();
    assert_eq!(leader.now_ms - outage_ended_at_ms, TTL_MS * 3 / 4 + POLL_MS);
}

#[test]
fn a_session_of_an_old_log_ends_by_the_log_time_until_the_first_new_batch() {
    let mut kv = TestKv::new();
    kv.at(0);
    kv.open(1, 1_000);
    kv.open(2, 5_000);
    kv.tick(1_001);
    let mut leader = Leader { kv, session: SessionId(0), now_ms: 0 };
    assert_eq!(leader.owners(), 1);
    leader.kv.at(9_000);
    leader.execute(Command::CloseSession { session: SessionId(0) });
    leader.kv = leader.kv.restart();
    leader.kv.tick(10_000);
    assert_eq!(leader.owners(), 1);
    let expiry = leader.next_expiry();
    leader.apply(&expiry);
    assert_eq!(leader.owners(), 0);
}
