//! The order in which a connection for requests or for watches tries the known addresses.
//!
//! An address that has worked and is no member's address may be a load balancer, and the only way to the cluster. So **it
//! waits for one head start of the other addresses**, however many of them are unreachable.

use std::time::Duration;

use consensus_api::ClusterId;
use futures_util::FutureExt;

use super::dial::{DialError, Dialed, Dialer, most_telling};
use crate::backoff::Backoff;
use crate::staggered::first_success;
use crate::wire::Purpose;

/// The head start of the other addresses over a load balancer. It grows while that address leads back to the same node,
/// because it may only be another name of a node that is nearer than the others.
const BALANCER_BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(2) };

/// The address that an attempt ended at, and the outcome there.
pub(super) type Outcome = (String, Result<Dialed, DialError>);

/// Groups of addresses. Each group is dialed once the previous group has failed, or has had the head start.
#[derive(Debug)]
pub(super) struct Route {
    groups: Vec<Vec<String>>,
    head_start: Duration,
}

impl Route {
    /// Tries `addresses` in order, and beside them the balancer, which has led back to a failing node `returns` times.
    pub(super) fn new(mut addresses: Vec<String>, balancer: Option<String>, returns: u32, random: u64) -> Route {
        let balancer = balancer.filter(|balancer| addresses.first() != Some(balancer));
        addresses.retain(|address| Some(address) != balancer.as_ref());
        let groups = std::iter::once(addresses).chain(balancer.map(|balancer| vec![balancer])).collect();
        Route { groups, head_start: BALANCER_BACKOFF.delay(returns, random) }
    }

    /// Tries all addresses at once, so that the nearest node wins.
    pub(super) fn to_nearest(addresses: &[String]) -> Route {
        Route { groups: addresses.iter().map(|address| vec![address.clone()]).collect(), head_start: Duration::ZERO }
    }

    /// Returns the first connection, or the first denial: another node would only check a wrong password again.
    pub(super) async fn dial(&self, dialer: &Dialer, cluster: Option<ClusterId>, purpose: Purpose) -> Outcome {
        let split = |outcome: Outcome| match outcome {
            (address, Err(error)) if !error.is_denial() => Err((address, error)),
            decided => Ok(decided),
        };
        let attempts = self.groups.iter().map(|group| dialer.dial(group, cluster, purpose).map(split)).collect();
        match first_success(attempts, self.head_start).await {
            Ok((_, outcome)) => outcome,
            Err(failures) => {
                let (address, error) = most_telling(failures.into_iter().map(|(_, failure)| failure));
                (address, Err(error))
            }
        }
    }
}
