//! A client that sends what a linearizability history cannot describe: operations on several keys, etcd leases,
//! compactions, historical reads and changes of the users.
//!
//! The client does not wait for responses, because the reference model checks the reply to every entry. It writes only
//! keys that the other clients do not use.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::random::SeededRandom;
use consensus_api::{MonoTime, NodeId};
use kv_machine::{AuthChange, AuthState, Batch, Command, User};

use super::ClientError;
use super::mvcc_commands::CommandGenerator;
use crate::protocol::Protocol;
use crate::world::World;

/// The maximum pause between two requests.
const THINK_MAX_US: u64 = 40_000;
const USERS: u64 = 3;

#[derive(Debug)]
pub(super) struct ServiceClient {
    random: SeededRandom,
    /// The users that a node had when the client last proposed a change. The change usually makes them outdated.
    earlier_users: Arc<AuthState>,
    pub(super) wakes_at: MonoTime,
}

impl ServiceClient {
    pub(super) fn new(seed: u64) -> ServiceClient {
        ServiceClient { random: SeededRandom::new(seed), earlier_users: Arc::default(), wakes_at: MonoTime::default() }
    }

    pub(super) fn wake<P: Protocol>(&mut self, world: &mut World<P>) -> Result<(), ClientError> {
        if self.wakes_at > world.now() {
            return Ok(());
        }
        self.wakes_at = world.now() + Duration::from_micros(1 + self.random.below(THINK_MAX_US));
        let node = NodeId(1 + self.random.below(world.ids().len() as u64));
        let Some(reader) = world.reader(node) else { return Ok(()) };
        let revision = reader.revision();
        world.read_history(node, &CommandGenerator::new(&mut self.random, revision).historical_range())?;
        // Some entries are authorised under outdated users, as if their node lagged far behind.
        let users = if self.random.below(10) == 0 { self.earlier_users.clone() } else { reader.auth() };
        let data = if self.random.below(25) == 0 {
            self.earlier_users = reader.auth();
            users.encode_change(&self.user_change(&users))?
        } else {
            users.encode_batch(&self.batch(revision))?
        };
        world.propose(node, data)?;
        Ok(())
    }

    /// Draws a batch. A quarter of the batches have three requests, and the others have one.
    fn batch(&mut self, revision: u64) -> Batch {
        let count = if self.random.below(4) == 0 { 3 } else { 1 };
        let mut generator = CommandGenerator::new(&mut self.random, revision);
        Batch { requests: (0..count).map(|_| Command::from(generator.command()).into()).collect() }
    }

    fn user_change(&mut self, users: &AuthState) -> AuthChange {
        let name = format!("user{}", self.random.below(USERS));
        match self.random.below(8) {
            0..=2 => AuthChange::PutUser { name, user: User { id: users.version + 1, ..User::default() } },
            3 => AuthChange::RemoveUser { name },
            4 => AuthChange::SetEnabled(false),
            _ => AuthChange::SetEnabled(true),
        }
    }
}
