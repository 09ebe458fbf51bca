//! Users with passwords. Their hashes have one iteration, and take their time only on the virtual clock.

use std::num::NonZeroU32;

use consensus_api::ReplicatedLog;
use kv_api::{Credentials, Grant};
use kv_machine::{AuthChange, PasswordHash, User};
use ring::pbkdf2;

use super::SECOND;
use crate::{BoxError, Cluster};

pub(super) const PASSWORD: &str = "a long password";

pub(super) fn name(number: u32) -> String {
    format!("user{number}")
}

/// Returns the credentials of a client, if there are users.
pub(super) fn credentials(client: u32, users: u32) -> Option<Credentials> {
    Some(Credentials::password(name(client.checked_rem(users)?), PASSWORD))
}

/// Creates the users, and enables authentication unless there are none.
pub(super) async fn create(cluster: &Cluster, count: u32) -> Result<(), BoxError> {
    let leader = cluster.wait_for_leader().await?;
    let (node, kv) = cluster.node(leader).zip(cluster.kv(leader)).ok_or("the leader does not run")?;
    let users = (0..count).map(|number| {
        let mut stored = PasswordHash { iterations: NonZeroU32::MIN, salt: [number as u8; 16], hash: [0; 32] };
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            stored.iterations,
            &stored.salt,
            PASSWORD.as_bytes(),
            &mut stored.hash,
        );
        let user =
            User { id: number + 1, password: Some(stored), grants: vec![Grant::CLUSTER_ADMIN], ..User::default() };
        AuthChange::PutUser { name: name(number), user }
    });
    for change in users.chain((count > 0).then_some(AuthChange::SetEnabled(true))) {
        node.replica().propose(kv.auth().encode_change(&change)?, 5 * SECOND).await?;
    }
    runtime::time::sleep(SECOND / 10).await;
    Ok(())
}
