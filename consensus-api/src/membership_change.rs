//! Validates membership changes and splits them into steps, in the same way for every protocol.
//!
//! ```text
//!   target ──next_step──▶ add new voters as learners ──they catch up──▶ change to the target
//! ```
//!
//! A change names the version that it follows, and is rejected or void if the members have changed since. The protocol
//! decides how a change takes effect.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::ids::NodeId;
use crate::membership::{MEMBERS_MAX, Membership};
use crate::rejection::Rejection;
use crate::timing::Timing;
use crate::write_quorum::WriteQuorum;

/// The maximum length of a member's `host:port` address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 300;
/// The maximum number of entries by which a learner may lag and still become a voter. It can catch up on this many
/// entries within a few round trips. Until then it would enlarge the quorum without helping to reach it.
pub const LEARNER_LAG_MAX: u64 = 1024;

/// A voter has this many election timeouts to show that it works. That is time for a restart, or for a slow disk's sync.
const CONFIRMATION_TIMEOUTS: u32 = 4;

/// Returns how long a leader waits for a voter to store a new entry, before it counts that voter as down.
pub fn confirmation_timeout(timing: &Timing) -> Duration {
    timing.election_timeout.saturating_mul(CONFIRMATION_TIMEOUTS)
}

/// Checks whether `target` may follow `current`.
///
/// # Errors
/// [`Rejection::MembershipChanged`] and [`Rejection::InvalidMembership`].
pub fn check(current: &Membership, target: &Membership) -> Result<(), Rejection> {
    if target.version != current.version {
        return Err(Rejection::MembershipChanged { expected: target.version, current: current.version });
    }
    let invalid = |reason: String| Err(Rejection::InvalidMembership { reason });
    if target.is_joint() {
        return invalid("outgoing voters are set by the engine; leave them empty".into());
    }
    if target.voters.is_empty() {
        return invalid("the last voter cannot be removed; add another one first".into());
    }
    if let Some(node) = target.voters.intersection(&target.learners).next() {
        return invalid(format!("node {node} is both a voter and a learner; choose one"));
    }
    let named: BTreeSet<NodeId> = target.voters.union(&target.learners).copied().collect();
    if !named.iter().eq(target.members.keys()) || named.contains(&NodeId::NONE) {
        return invalid(
            "voters and learners do not match the addresses; give each of them an id from 1 on and an address".into(),
        );
    }
    if named.len() > MEMBERS_MAX {
        return invalid(format!("{} members, over the limit of {MEMBERS_MAX}; remove some first", named.len()));
    }
    check_addresses_and_stores(current, target)
}

/// Checks that addresses are valid and unique, and that voters keep their stores.
fn check_addresses_and_stores(current: &Membership, target: &Membership) -> Result<(), Rejection> {
    let mut addresses = BTreeSet::new();
    for (node, member) in &target.members {
        let address = &member.address;
        if let Err(problem) = check_address(address) {
            let reason = format!("the address \"{}\" of node {node} {problem}", address.escape_debug());
            return Err(Rejection::InvalidMembership { reason });
        }
        if !addresses.insert(address) {
            let reason = format!(
                "node {node} has the same address as another node ({address}); choose another address or remove that node first"
            );
            return Err(Rejection::InvalidMembership { reason });
        }
        let before = current.members.get(node);
        if before.is_some_and(|before| before.store != member.store) && current.is_voter(*node) {
            let reason = format!(
                "voter {node} has a different store, which lacks its promises; remove the node first, then add it as a learner"
            );
            return Err(Rejection::InvalidMembership { reason });
        }
    }
    Ok(())
}

/// Checks that other nodes can connect to `host:port`. The error says what is expected instead.
fn check_address(address: &str) -> Result<(), &'static str> {
    const FORM: &str = "is not host:port; use a form like 10.0.0.4:7004 or [fd00::4]:7004";
    const LONG: &str = "has more than 300 bytes; use a shorter host name";
    const UNSPECIFIED: &str = "is not reachable from other nodes; use the address at which they reach it";
    let (host, port) = address.rsplit_once(':').ok_or(FORM)?;
    if address.len() > ADDRESS_BYTES_MAX {
        return Err(LONG);
    }
    if !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err(FORM);
    }
    match address.parse::<SocketAddr>() {
        Ok(literal) if literal.ip().to_canonical().is_unspecified() => Err(UNSPECIFIED),
        Ok(_) => Ok(()),
        Err(_) if host.is_empty() || host.chars().any(is_invalid_in_host_name) => Err(FORM),
        // Resolvers treat "0" and similar names as 0.0.0.0.
        Err(_) if host.chars().all(|char| matches!(char, '0' | '.')) => Err(UNSPECIFIED),
        Err(_) => Ok(()),
    }
}

fn is_invalid_in_host_name(char: char) -> bool {
    char.is_whitespace() || char.is_control() || matches!(char, ':' | '[' | ']')
}

/// Checks whether a new voter was a learner with the same store, is active, and lags by at most [`LEARNER_LAG_MAX`]
/// entries.
///
/// # Errors
/// [`Rejection::InvalidMembership`] and [`Rejection::LearnerLags`].
pub fn check_learner(
    node: NodeId,
    current: &Membership,
    target: &Membership,
    behind: u64,
    is_active: bool,
) -> Result<(), Rejection> {
    let store = |membership: &Membership| membership.members.get(&node).map(|member| member.store);
    if !current.learners.contains(&node) || store(current) != store(target) {
        let reason = format!(
            "node {node} cannot become a voter before it is a learner with the same store; add it as a learner first"
        );
        return Err(Rejection::InvalidMembership { reason });
    }
    if is_active && behind <= LEARNER_LAG_MAX { Ok(()) } else { Err(Rejection::LearnerLags { node, behind }) }
}

/// If the voters change, checks that enough of the new voters are active to elect a leader and to commit. Otherwise the
/// cluster could not even undo the change.
///
/// Take voters 1 to 4, where 4 is dead. After 3 is removed, 1 and 2 are still a majority of 1, 2 and 4.
/// After 2 is removed too, 1 alone is not a majority of 1 and 4.
///
/// # Errors
/// [`Rejection::NoLiveMajority`], and [`Rejection::InvalidMembership`] for fewer voters than the write quorum.
pub fn check_live(
    current: &Membership,
    target: &Membership,
    write_quorum: WriteQuorum,
    is_active: impl Fn(NodeId) -> bool,
) -> Result<(), Rejection> {
    let (voters, responding) = (target.voters.len(), target.voters.iter().filter(|node| is_active(**node)).count());
    if voters < write_quorum.write_size(voters) {
        let reason =
            format!("a write needs {write_quorum} voters, but only {voters} would remain; add another one first");
        return Err(Rejection::InvalidMembership { reason });
    }
    if current.voters == target.voters || responding >= write_quorum.progress_size(voters) {
        return Ok(());
    }
    Err(Rejection::NoLiveMajority { voters, responding })
}

/// Checks that no working voter loses its vote while a voter that is down keeps its own. The cluster would tolerate fewer
/// failures than it could, so the operator has probably named the wrong node.
///
/// # Errors
/// [`Rejection::VoterDown`].
pub fn check_working_voters(
    current: &Membership,
    target: &Membership,
    works: impl Fn(NodeId) -> bool,
) -> Result<(), Rejection> {
    let working = current.voters.difference(&target.voters).find(|node| works(**node));
    match working.zip(target.voters.iter().find(|node| !works(**node))) {
        Some((&working, &down)) => Err(Rejection::VoterDown { down, working }),
        None => Ok(()),
    }
}

/// Returns the nodes that are voters in `target` but not in `current`, in order of id.
pub fn new_voters<'a>(current: &'a Membership, target: &'a Membership) -> impl Iterator<Item = NodeId> + 'a {
    target.voters.difference(&current.voters).copied()
}

/// Returns the next change on the way from `current` to `target`, or `None` if the target is reached. A new voter, or a
/// node with a new store, is added as a learner first.
pub fn next_step(current: &Membership, target: &Membership) -> Option<Membership> {
    if current.same_members(target) {
        return None;
    }
    let is_known = |node: &NodeId| {
        let store = |membership: &Membership| membership.members.get(node).map(|member| member.store);
        store(current).is_some_and(|known| store(target) == Some(known))
    };
    let missing: BTreeSet<NodeId> = target.voters.iter().filter(|node| !is_known(node)).copied().collect();
    if missing.iter().all(|node| current.is_voter(*node)) {
        return Some(Membership { version: current.version, ..target.clone() });
    }
    let mut step = current.clone();
    for node in missing.iter().filter(|node| !current.is_voter(**node)) {
        step.learners.insert(*node);
        step.members.extend(target.members.get(node).map(|member| (*node, member.clone())));
    }
    Some(step)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use super::*;
    use crate::ids::StoreId;
    use crate::membership::Member;

    fn member(node: u64) -> (NodeId, Member) {
        (NodeId(node), Member { address: format!("127.0.0.1:{node}"), store: StoreId(node.into()), priority: 0 })
    }

    fn of(voters: &[u64], learners: &[u64]) -> Membership {
        let mut membership = Membership::of_voters(voters.iter().copied().map(member));
        membership.learners = learners.iter().copied().map(NodeId).collect();
        membership.members.extend(learners.iter().copied().map(member));
        membership
    }

    fn reason(target: &Membership) -> String {
        let reason = check(&of(&[1, 2, 3], &[]), target).expect_err("an invalid change").to_string();
        assert!(reason.contains("; "), "a reason names the problem and the remedy: {reason}");
        reason
    }

    #[test]
    fn any_valid_members_may_follow_any_others() {
        for (voters, learners) in [(&[1][..], &[][..]), (&[4, 5, 6, 7], &[1, 2]), (&[1, 2, 3], &[4])] {
            assert_eq!(check(&of(&[1, 2, 3], &[]), &of(voters, learners)), Ok(()));
        }
    }

    #[test]
    fn an_invalid_change_is_rejected_with_the_remedy() {
        assert!(reason(&of(&[], &[1])).contains("last voter"));
        assert!(reason(&of(&[1, 2], &[2])).contains("both a voter and a learner"));
        let change = |change: fn(&mut Membership)| {
            let mut target = of(&[1, 2], &[4]);
            change(&mut target);
            reason(&target)
        };
        assert!(change(|target| target.version = 7).contains('7'));
        assert!(change(|target| target.outgoing = target.voters.clone()).contains("outgoing voters"));
        assert!(change(|target| target.members.clear()).contains("an address"));
        assert!(
            change(|target| target.members.get_mut(&NodeId(4)).unwrap().address = "x".into()).contains("host:port")
        );
        assert!(
            change(|target| target.members.get_mut(&NodeId(4)).unwrap().address = "127.0.0.1:1".into())
                .contains("same address")
        );
        assert!(
            change(|target| target.members.get_mut(&NodeId(2)).unwrap().store = StoreId(9))
                .contains("remove the node first")
        );
        let many: Vec<u64> = (1..=33).collect();
        assert!(reason(&of(&many, &[])).contains("over the limit"));
    }

    #[test]
    fn an_address_must_be_reachable_from_other_nodes() {
        let at = |address: &str| {
            let mut target = of(&[1, 2], &[4]);
            target.members.get_mut(&NodeId(4)).unwrap().address = address.to_owned();
            check(&of(&[1, 2, 3], &[]), &target)
        };
        for address in ["10.0.0.4:7004", "[fd00::4]:7004", "[fe80::4%2]:7004", "node-4.example.org:7004", "node_4:1"] {
            assert_eq!(at(address), Ok(()), "{address}");
        }
        for address in ["", "x", ":1", "x:", "x:0", "x:70000", "::1:7004", "[::1:1", "a b:1", "a:1 ", "a\n:1"] {
            let error = at(address).expect_err(address).to_string();
            assert!(error.contains("host:port") && error.contains("like 10.0.0.4:7004"), "{error}");
        }
        let long = at(&format!("{}:1", "a".repeat(ADDRESS_BYTES_MAX))).expect_err("too long").to_string();
        assert!(long.contains(&ADDRESS_BYTES_MAX.to_string()) && long.contains("shorter"), "{long}");
        for address in ["0.0.0.0:7004", "[::]:7004", "[::ffff:0.0.0.0]:7004", "0:7004", "0.0:7004"] {
            let error = at(address).expect_err(address).to_string();
            assert!(error.contains("at which they reach"), "{error}");
        }
    }

    #[test]
    fn a_change_needs_a_live_majority_of_the_new_voters() {
        let (current, responses) = (of(&[1, 2, 3], &[]), |node: NodeId| node != NodeId(3));
        assert_eq!(check_live(&current, &of(&[1, 2], &[]), WriteQuorum::Majority, responses), Ok(()));
        assert_eq!(
            check_live(&current, &current, WriteQuorum::Majority, |_| false),
            Ok(()),
            "the voters stay the same"
        );
        let rejection = Rejection::NoLiveMajority { voters: 2, responding: 1 };
        assert_eq!(check_live(&current, &of(&[1, 3], &[]), WriteQuorum::Majority, responses), Err(rejection));
    }

    #[test]
    fn a_new_voter_is_a_learner_first() {
        let (current, target) = (of(&[1, 2, 3], &[]), of(&[1, 3, 7], &[]));
        let first = next_step(&current, &target).unwrap();
        assert_eq!(first, of(&[1, 2, 3], &[7]));
        assert_eq!(next_step(&first, &target).unwrap(), target);
        assert_eq!(next_step(&target, &target), None);
    }

    #[test]
    fn a_learner_with_another_store_is_added_again() {
        let current = of(&[1], &[2]);
        let mut target = of(&[1, 2], &[]);
        target.members.get_mut(&NodeId(2)).unwrap().store = StoreId(22);
        let first = next_step(&current, &target).unwrap();
        assert_eq!((first.voters.len(), first.members[&NodeId(2)].store), (1, StoreId(22)));
        assert_eq!(next_step(&first, &target).unwrap(), target);
    }
}
