//! Draws random multi-version commands. They use few keys and few leases, so that they often conflict.

use consensus_api::{Data, SeededRandom};
use kv_machine::mvcc::{Command, Compare, DeleteRange, LeaseCommand, LeaseId, Op, Put, Range, Target, Txn};
use kv_machine::{KeyRange, KvLimits, Relation};

/// The number of keys that the commands write. They are named `s0`, `s1` and so on.
const KEYS: u64 = 8;
const LEASES: u64 = 6;
/// Only this many of the leases are ever renewed or revoked, so that the other leases expire.
const TENDED_LEASES: u64 = 3;
const TXN_DEPTH_MAX: u32 = 2;

pub(super) struct CommandGenerator<'a> {
    random: &'a mut SeededRandom,
    /// The store's revision at the node that gets the commands.
    revision: u64,
}

impl<'a> CommandGenerator<'a> {
    pub(super) fn new(random: &'a mut SeededRandom, revision: u64) -> CommandGenerator<'a> {
        CommandGenerator { random, revision }
    }

    /// Draws a command that passes [`Command::check`], as all commands that the service proposes do.
    pub(super) fn command(&mut self) -> Command {
        let command = match self.random.below(40) {
            // A time to live of one second is below the minimum, and is raised.
            0..=4 => Command::Lease(LeaseCommand::Grant { lease: self.lease(LEASES), ttl_s: 1 + self.random.below(2) }),
            5..=7 => Command::Lease(LeaseCommand::Renew { lease: self.lease(TENDED_LEASES) }),
            8 => Command::Lease(LeaseCommand::Revoke { lease: self.lease(TENDED_LEASES) }),
            9 => Command::Compact { revision: self.recent_revision(100) },
            _ => Command::Op(self.op(0)),
        };
        // A transaction may write a key twice.
        if command.check(&KvLimits::APPLIED).is_ok() { command } else { Command::Op(Op::Put(self.put())) }
    }

    /// Draws a read at an explicit revision.
    pub(super) fn historical_range(&mut self) -> Range {
        let age_max = if self.random.below(2) == 0 { 10 } else { 100 };
        Range { revision: self.recent_revision(age_max), ..self.range() }
    }

    fn op(&mut self, depth: u32) -> Op {
        match self.random.below(10) {
            0 => Op::Range(self.range()),
            1 => Op::DeleteRange(DeleteRange { keys: self.own_keys(), returns_previous: self.is_one_in(2) }),
            2..=4 if depth < TXN_DEPTH_MAX => {
                let compare = (0..self.random.below(3)).map(|_| self.compare()).collect();
                Op::Txn(Txn { compare, then: self.branch(depth + 1), otherwise: self.branch(depth + 1) })
            }
            _ => Op::Put(self.put()),
        }
    }

    fn branch(&mut self, depth: u32) -> Vec<Op> {
        (0..self.random.below(3)).map(|_| self.op(depth)).collect()
    }

    fn put(&mut self) -> Put {
        let keeps_lease = self.is_one_in(8);
        Put {
            key: self.key(),
            value: (!self.is_one_in(8)).then(|| self.value()),
            lease: (!keeps_lease && !self.is_one_in(3)).then(|| self.lease(LEASES)),
            keeps_lease,
            returns_previous: self.is_one_in(3),
        }
    }

    fn compare(&mut self) -> Compare {
        let target = match self.random.below(5) {
            0 => Target::Version(self.random.below(3).cast_signed()),
            1 => Target::CreateRevision(self.recent_revision(100)),
            2 => Target::ModRevision(self.recent_revision(30)),
            3 => Target::Lease(self.random.below(LEASES + 1).cast_signed()),
            _ => Target::Value(self.value()),
        };
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        Compare { keys: self.own_keys(), target, relation: relations[self.random.below(4) as usize] }
    }

    /// Draws a read of the current items, which may include the keys of the other clients.
    fn range(&mut self) -> Range {
        let keys = if self.is_one_in(2) { KeyRange::between("a", "z") } else { self.own_keys() };
        Range { limit: self.is_one_in(4).then(|| 1 + self.random.below(4)), ..Range::new(keys) }
    }

    /// Draws one key, or a range of up to three keys.
    fn own_keys(&mut self) -> KeyRange {
        if self.is_one_in(2) {
            return KeyRange::key(self.key());
        }
        let first = self.random.below(KEYS - 1);
        KeyRange::between(format!("s{first}"), format!("s{}", first + 3))
    }

    fn key(&mut self) -> Data {
        format!("s{}", self.random.below(KEYS)).into()
    }

    fn value(&mut self) -> Data {
        format!("v{}", self.random.below(100)).into()
    }

    /// Draws one of the first `count` leases.
    fn lease(&mut self, count: u64) -> LeaseId {
        LeaseId(1 + self.random.below(count).cast_signed())
    }

    /// Draws a positive revision from the last `count` revisions, of which the newest is still in the future.
    fn recent_revision(&mut self, count: u64) -> i64 {
        (self.revision + 1).saturating_sub(self.random.below(count)).max(1).cast_signed()
    }

    fn is_one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }
}
