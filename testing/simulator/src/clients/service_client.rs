//! A client that sends what a linearizability history cannot describe: operations on several keys, etcd leases,
//! compactions, historical reads and changes of the users.
//!
//! The client does not wait for responses, because the reference model checks the reply to every entry. It writes only
//! keys that the other clients do not use.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, SeededRandom};
use kv_machine::{AuthChange, AuthState, Batch, Command, Grant, User, UserRole};

use super::ClientError;
use super::mvcc_commands::CommandGenerator;
use crate::world::World;

/// The maximum pause between two requests.
const THINK_MAX_US: u64 = 40_000;
const USERS: u64 = 3;
/// A user may write all keys, all keys of this client, or only one of them.
const PREFIXES: [&str; 3] = ["", "s", "s1"];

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

    pub(super) fn wake(&mut self, world: &mut World) -> Result<(), ClientError> {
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
            users.encode_batch(&self.batch(revision, &users))?
        };
        world.propose(node, data)?;
        Ok(())
    }

    /// Draws a batch. A quarter of the batches have three requests, and the others have one. The first user sends an
    /// eighth of the batches.
    fn batch(&mut self, revision: u64, users: &AuthState) -> Batch {
        let count = if self.random.below(4) == 0 { 3 } else { 1 };
        let has_user = self.random.below(8) == 0;
        let user = users.users.values().next().filter(|_| has_user).map(|user| user.id);
        let mut generator = CommandGenerator::new(&mut self.random, revision);
        let commands = (0..count).map(|_| generator.command()).map(|command| match user {
            Some(user) => command.for_user(user),
            None => command,
        });
        Batch { requests: commands.map(|command| Command::from(command).into()).collect() }
    }

    fn user_change(&mut self, users: &AuthState) -> AuthChange {
        let name = format!("user{}", self.random.below(USERS));
        match self.random.below(8) {
            choice @ 0..=2 => {
                let grants = vec![Grant::on_prefix(UserRole::Write, PREFIXES[choice as usize])];
                AuthChange::PutUser { name, user: User { id: users.version + 1, grants, ..User::default() } }
            }
            3 => AuthChange::RemoveUser { name },
            4 => AuthChange::SetEnabled(false),
            _ => AuthChange::SetEnabled(true),
        }
    }
}
