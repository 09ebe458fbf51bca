//! Hashes passwords, one at a time on a blocking thread, and caches the correct passwords.
//!
//! ```text
//!   request ─▶ queue of its address ─▶ cache, ticket ─ miss ─▶ queue of the node ─▶ PBKDF2 ─ right ─▶ cache
//! ```
//!
//! A cache miss blocks the client's address for the duration of one hash, even if the client disconnects. Otherwise an
//! attacker could test guesses against the cache at any rate. Each address has at most one hash in the node's queue, so
//! a guessing client delays other addresses by at most one hash.
//!
//! Addresses share their queues, so guesses from many addresses can block all of them. An address from which a user has
//! sent the correct password therefore gets a queue of its own for that user. An IPv6 address stands for its /64.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use kv_api::{Credentials, Secret};
use kv_machine::{AuthState, PasswordHash};
use parking_lot::RwLock;
use ring::hmac;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use runtime::task::spawn_blocking_as;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::principal::Principal;
use crate::error::AuthError;

/// The iteration count from OWASP's Password Storage Cheat Sheet. Each hash stores its count, so it can be raised.
// The compiler evaluates this `unwrap`, so it cannot fail in a node.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// Stands in for a missing user or password, so that the check takes as long as for a wrong password.
const NO_PASSWORD: PasswordHash = PasswordHash { iterations: ITERATIONS, salt: [0; 16], hash: [0; 32] };
/// The number of address queues. Addresses are hashed to queues, so several addresses may share a queue.
const QUEUES: usize = 64;
/// The maximum wait in an address queue. The connection limits bound the length of the queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of addresses that have their own queue for one user. A further address replaces the oldest.
const KNOWN_ADDRESSES_MAX: usize = 256;

type Queue = Arc<Mutex<()>>;

/// A password that has matched its stored hash.
struct Verified {
    tag: hmac::Tag,
    /// The addresses that have sent the password, oldest first, each with its own queue.
    addresses: VecDeque<(IpAddr, Queue)>,
}

impl Verified {
    fn queue_of(&self, address: IpAddr) -> Option<Queue> {
        self.addresses.iter().find(|(known, _)| *known == address).map(|(_, queue)| queue.clone())
    }
}

/// Maps all addresses of an IPv6 /64 to one address, because a single host can use all of them.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64))),
        address => address,
    }
}

async fn wait_for_turn(queue: Queue) -> Result<OwnedMutexGuard<()>, AuthError> {
    runtime::time::timeout(QUEUE_TIMEOUT, queue.lock_owned()).await.map_err(|_| AuthError::Busy)
}

/// Caches the HMAC of a correct password under its stored hash.
fn remember(verified: &RwLock<HashMap<[u8; 32], Verified>>, state: &AuthState, hash: [u8; 32], tag: hmac::Tag) {
    let mut verified = verified.write();
    if verified.len() >= super::changes::USERS_MAX {
        let current = state.users.values().filter_map(|user| user.password);
        *verified = current.filter_map(|stored| verified.remove_entry(&stored.hash)).collect();
    }
    verified.entry(hash).or_insert_with(|| Verified { tag, addresses: VecDeque::new() }).tag = tag;
}

pub(super) struct Passwords {
    /// An HMAC key that is random in each process.
    key: hmac::Key,
    /// For each stored hash, the HMAC of the password that has matched it. The size is bounded by the maximum number of
    /// users.
    verified: Arc<RwLock<HashMap<[u8; 32], Verified>>>,
    /// Keeps a client from choosing addresses that share the queue of another client.
    queue_salt: u64,
    address_queues: [Arc<Mutex<()>>; QUEUES],
    node_queue: Arc<Mutex<()>>,
}

impl Passwords {
    pub(super) fn new() -> Passwords {
        Passwords {
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            verified: Arc::default(),
            queue_salt: runtime::random_from(rand::random),
            address_queues: std::array::from_fn(|_| Arc::default()),
            node_queue: Arc::default(),
        }
    }

    /// Marks the principal as verified if it has the correct password. A wrong password is not an error here.
    pub(super) async fn verify(&self, principal: &Principal, state: &Arc<AuthState>) -> Result<(), AuthError> {
        let Some(Credentials::Password { user, password }) = principal.credentials() else { return Ok(()) };
        let stored = state.users.get(user).and_then(|user| user.password).unwrap_or(NO_PASSWORD);
        if principal.has_matched(&stored) {
            return Ok(());
        }
        let address = network_of(principal.address());
        let own_queue = self.own_queue(&stored, address);
        let is_known = own_queue.is_some();
        let turn = wait_for_turn(own_queue.unwrap_or_else(|| self.shared_queue(address))).await?;
        let has_ticket = || {
            let is_valid = principal.ticket.as_ref().is_some_and(|ticket| ticket.proves(&stored, password));
            if is_valid {
                remember(&self.verified, state, stored.hash, hmac::sign(&self.key, password.0.as_bytes()));
            }
            is_valid
        };
        if self.is_remembered(&stored, password) || has_ticket() || self.compare(turn, stored, password, state).await? {
            principal.set_matched(stored);
            if !is_known {
                self.add_own_queue(&stored, address);
            }
        }
        Ok(())
    }

    fn own_queue(&self, stored: &PasswordHash, address: IpAddr) -> Option<Queue> {
        self.verified.read().get(&stored.hash)?.queue_of(address)
    }

    fn add_own_queue(&self, stored: &PasswordHash, address: IpAddr) {
        let mut verified = self.verified.write();
        let Some(known) = verified.get_mut(&stored.hash).filter(|known| known.queue_of(address).is_none()) else {
            return;
        };
        if known.addresses.len() == KNOWN_ADDRESSES_MAX {
            known.addresses.pop_front();
        }
        known.addresses.push_back((address, Queue::default()));
    }

    fn is_remembered(&self, stored: &PasswordHash, password: &Secret) -> bool {
        let verified = self.verified.read();
        verified
            .get(&stored.hash)
            .is_some_and(|known| hmac::verify(&self.key, password.0.as_bytes(), known.tag.as_ref()).is_ok())
    }

    /// Hashes the password and compares it with the stored hash. Caches the password if it matches.
    async fn compare(
        &self,
        turn: OwnedMutexGuard<()>,
        stored: PasswordHash,
        password: &Secret,
        state: &Arc<AuthState>,
    ) -> Result<bool, AuthError> {
        let PasswordHash { iterations, salt, hash } = stored;
        let tag = hmac::sign(&self.key, password.0.as_bytes());
        let (verified, state, password) = (self.verified.clone(), state.clone(), password.clone());
        self.run(turn, move || {
            let is_right = pbkdf2::verify(PBKDF2_HMAC_SHA256, iterations, &salt, password.0.as_bytes(), &hash).is_ok();
            if is_right {
                remember(&verified, &state, hash, tag);
            }
            is_right
        })
        .await
    }

    /// Hashes a new password with a random salt.
    pub(super) async fn hash(&self, from: IpAddr, password: Secret) -> Result<PasswordHash, AuthError> {
        let turn = wait_for_turn(self.shared_queue(network_of(from))).await?;
        self.run(turn, move || {
            let mut new = PasswordHash { salt: rand::random(), ..NO_PASSWORD };
            pbkdf2::derive(PBKDF2_HMAC_SHA256, new.iterations, &new.salt, password.0.as_bytes(), &mut new.hash);
            new
        })
        .await
    }

    fn shared_queue(&self, address: IpAddr) -> Queue {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((self.queue_salt, address));
        // Truncation is harmless here, because the value is a hash.
        self.address_queues[hash as usize % QUEUES].clone()
    }

    /// Runs `work` after the queued work of other addresses. The address queue stays locked until `work` is done, even
    /// if the caller is cancelled.
    async fn run<R: Send + 'static>(
        &self,
        turn: OwnedMutexGuard<()>,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, AuthError> {
        let node_queue = self.node_queue.clone();
        let task = runtime::spawn(async move {
            let _turns = (turn, node_queue.lock_owned().await);
            spawn_blocking_as("password-hash", work).await
        });
        // The tasks fail only if the runtime shuts down.
        task.await.flatten().map_err(|_| AuthError::Busy)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::FutureExt;
    use kv_machine::{AuthChange, User};

    use super::*;
    use crate::auth::Caller;

    #[tokio::test]
    async fn a_remembered_password_needs_no_hash_but_waits_for_an_abandoned_guess_of_its_address() {
        let (passwords, address) = (Passwords::new(), IpAddr::from([10, 0, 0, 1]));
        let password = Some(passwords.hash(address, Secret("right".into())).await.unwrap());
        let user = User { password, ..User::default() };
        let state = Arc::new(AuthState::default().after(AuthChange::PutUser { name: "ada".into(), user }));
        let verify = async |user, password| {
            let caller =
                Caller { address, port: 0, api: crate::auth::Api::Http, certificate: None, is_encrypted: true };
            passwords.verify(&Principal::new(caller, Some(Credentials::password(user, password))), &state).await
        };
        verify("ada", "right").await.unwrap();

        tokio::time::pause();
        let _turn = passwords.node_queue.lock().await;
        assert_eq!(verify("ada", "right").await, Ok(()));
        assert_eq!(verify("ada", "wrong").now_or_never(), None);
        assert_eq!(verify("ada", "right").await, Err(AuthError::Busy));
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_at_a_known_network_does_not_wait_for_the_guesses_of_other_addresses() {
        let mut stored = PasswordHash { iterations: NonZeroU32::MIN, ..NO_PASSWORD };
        pbkdf2::derive(PBKDF2_HMAC_SHA256, stored.iterations, &stored.salt, b"right", &mut stored.hash);
        let user = User { password: Some(stored), ..User::default() };
        let state = Arc::new(AuthState::default().after(AuthChange::PutUser { name: "ada".into(), user }));
        let passwords = Passwords::new();
        let verify = async |address: &str| {
            let caller = Caller {
                address: address.parse().unwrap(),
                port: 0,
                api: crate::auth::Api::Http,
                certificate: None,
                is_encrypted: true,
            };
            let principal = Principal::new(caller, Some(Credentials::password("ada", "right")));
            passwords.verify(&principal, &state).await.map(|()| principal.has_matched(&stored))
        };
        assert_eq!(verify("2001:db8::1").await, Ok(true));

        let _guesses: Vec<_> = passwords.address_queues.iter().map(|queue| queue.try_lock().unwrap()).collect();
        assert_eq!(verify("2001:db8::ffff:2").await, Ok(true));
        assert_eq!(verify("2001:db8:0:1::1").await, Err(AuthError::Busy));
    }
}
