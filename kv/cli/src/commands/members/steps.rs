//! Defines the membership changes, and derives the next step of each change from the current members.
//!
//! ```text
//!   add       unknown ─▶ learner ─ has caught up ─▶ voter
//!   replace   unknown ─▶ learner ─ has caught up ─▶ voter, and the other node removed: one change
//!   remove    member ──▶ removed
//! ```

use std::fmt;

use clap::Subcommand;
use consensus_api::NodeId;
use consensus_api::membership_change::LEARNER_LAG_MAX;
use kv_client::protocol::{MemberReply, MemberRequest, MembersReply};

use crate::error::CliError;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Add a node: as a learner, and once it has caught up as a voter
    Add {
        /// The node's id
        id: u64,
        /// The node's --listen address, HOST:PORT
        address: String,
        /// The id of its data directory, which 'kv-service inspect' shows
        #[arg(long, value_name = "HEX", value_parser = store_id)]
        store: Option<String>,
        /// Leave it a learner, which receives the log and has no vote
        #[arg(long)]
        learner: bool,
    },
    /// Make a learner a voter, once it has caught up
    Promote {
        /// The node's id
        id: u64,
    },
    /// Make a voter a learner, which receives the log and has no vote
    Demote {
        /// The node's id
        id: u64,
    },
    /// Set a node's leader priority; leadership moves to the healthy voter with the highest priority
    Priority {
        /// The node's id
        id: u64,
        /// From 0, which is the default, to 255
        priority: u8,
    },
    /// Remove a node; a leader transfers its leadership first
    Remove {
        /// The node's id
        id: u64,
    },
    /// Replace a voter with another node in one change, once that node has caught up
    Replace {
        /// The node to remove
        old: u64,
        /// The node that takes its place: a learner already, or with --address and --store
        new: u64,
        /// The new node's --listen address
        #[arg(long, value_name = "HOST:PORT", requires = "store")]
        address: Option<String>,
        /// The id of the new node's data directory, which 'kv-service inspect' shows
        #[arg(long, value_name = "HEX", value_parser = store_id, requires = "address")]
        store: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Done,
    /// The cluster must make progress first.
    Wait(Waits),
    Request(Step),
}

/// The reason why a change has to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Waits {
    CatchUp {
        id: u64,
        behind: u64,
    },
    /// The leader has not heard from a learner.
    Silent {
        id: u64,
    },
    /// The requested change has not taken effect yet.
    Change,
    OtherChange,
    /// A request failed with an error that may be transient.
    Trouble(String),
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waits::CatchUp { id, behind } => write!(f, "node {id} catches up, {behind} entries behind"),
            Waits::Silent { id } => write!(f, "node {id} does not respond; check that it runs at its address"),
            Waits::Change => write!(f, "the change takes effect"),
            Waits::OtherChange => write!(f, "another change of the members is in progress"),
            Waits::Trouble(reason) => write!(f, "{reason}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Add(MemberRequest),
    Remove(u64),
}

/// One request to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) request: Request,
    /// A description of the step's result, for progress and error messages.
    pub(super) outcome: String,
    pub(super) removes_voter: Option<u64>,
}

impl MemberCommand {
    /// Rejects arguments that the cluster would reject.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let valid = |id: u64, address: &str| {
            kv_client::protocol::check_address(NodeId(id), address)
                .map_err(|refusal| CliError::Usage(refusal.to_string()))
        };
        match self {
            MemberCommand::Add { id, store: None, .. } => Err(CliError::Usage(format!(
                "node {id} needs the id of its data directory: start the node with --join HTTP_ADDRESS, which adds it by \
                 itself, or give --store HEX, which 'kv-service inspect DIR' shows"
            ))),
            MemberCommand::Add { id, address, .. } => valid(*id, address),
            MemberCommand::Replace { old, new, .. } if old == new => Err(CliError::Usage(format!(
                "node {old} cannot replace itself; if it lost its disk, start a node under a new id with --join \
                 HTTP_ADDRESS --learner, and give that id here"
            ))),
            MemberCommand::Replace { new, address: Some(address), .. } => valid(*new, address),
            _ => Ok(()),
        }
    }

    /// Rejects the removal of a node that the cluster does not know when the command begins, unless it is forced. The id is
    /// probably mistyped, and the operator would go on to stop a node that still votes.
    pub(super) fn check_known(&self, now: &MembersReply, force: bool) -> Result<(), CliError> {
        let is_known = |id: u64| now.removed.contains(&id) || now.members.iter().any(|member| member.id == id);
        match *self {
            MemberCommand::Remove { id } if !force && !is_known(id) => Err(no_member(id)),
            _ => Ok(()),
        }
    }

    /// Returns the next step for the current members.
    pub(super) fn next(&self, now: &MembersReply) -> Result<Next, CliError> {
        let member = |id: u64| now.members.iter().find(|member| member.id == id);
        Ok(match self {
            MemberCommand::Add { id, address, store, learner } => match member(*id) {
                // If the member has another data directory, send the request anyway: the cluster's rejection says why.
                found if found.is_none_or(|found| Some(&found.store) != store.as_ref()) => {
                    add_learner(*id, Some(address), store.as_ref())
                }
                Some(found) if found.address != *address => {
                    let request = MemberRequest {
                        id: *id,
                        address: Some(address.clone()),
                        learner: !found.voter,
                        ..Default::default()
                    };
                    add(request, format!("node {id} has its new address"), None)
                }
                Some(found) if !*learner && !found.voter => promote(now, found, None),
                _ => in_effect(now),
            },
            MemberCommand::Promote { id } => match member(*id).ok_or_else(|| no_member(*id))? {
                found if found.voter => in_effect(now),
                found => promote(now, found, None),
            },
            MemberCommand::Demote { id } => match member(*id).ok_or_else(|| no_member(*id))? {
                found if found.voter => {
                    let request = MemberRequest { id: *id, learner: true, ..Default::default() };
                    add(request, format!("node {id} is a learner"), Some(*id))
                }
                _ => in_effect(now),
            },
            MemberCommand::Priority { id, priority } => {
                set_priority(now, member(*id).ok_or_else(|| no_member(*id))?, *priority)
            }
            MemberCommand::Remove { id } => member(*id).map_or_else(|| in_effect(now), remove),
            MemberCommand::Replace { old, new, address, store } => match (member(*new), member(*old)) {
                (Some(new), None) if new.voter => in_effect(now),
                (Some(_), None) => {
                    return Err(CliError::Failed(format!(
                        "node {old} is not a member; if you have removed it, run 'members promote {new}'"
                    )));
                }
                (None, None) => return Err(no_member(*old)),
                (_, Some(found)) if !found.voter && !found.outgoing => {
                    return Err(CliError::Failed(format!(
                        "node {old} is a learner, so it has no vote to hand over; name the voter to remove first, and its \
                         replacement second"
                    )));
                }
                (Some(new), Some(old)) if new.voter => remove(old),
                (Some(new), Some(old)) => promote(now, new, Some(old.id)),
                (None, Some(_)) if address.is_some() => add_learner(*new, address.as_ref(), store.as_ref()),
                (None, Some(_)) => {
                    return Err(CliError::Failed(format!(
                        "node {new} is not a member yet; start it with --join HTTP_ADDRESS --learner, or give --address and --store"
                    )));
                }
            },
        })
    }

    /// Describes the result. `changed` says whether this command has changed anything.
    pub(super) fn result(&self, changed: bool) -> String {
        let already = if changed { "" } else { " already" };
        match self {
            MemberCommand::Add { id, learner: true, .. } => format!("node {id} is a member{already}"),
            MemberCommand::Add { id, .. } | MemberCommand::Promote { id } => format!("node {id} votes{already}"),
            MemberCommand::Demote { id } => format!("node {id} is a learner{already}"),
            MemberCommand::Priority { id, priority } => format!("node {id} has priority {priority}{already}"),
            MemberCommand::Remove { id } => format!("node {id} is removed{already}"),
            MemberCommand::Replace { old, new, .. } => format!("node {new} votes instead of node {old}{already}"),
        }
    }
}

/// Returns whether a learner with this lag may become a voter.
pub(super) fn has_caught_up(behind: u64) -> bool {
    behind <= LEARNER_LAG_MAX
}

fn no_member(id: u64) -> CliError {
    CliError::Failed(format!("node {id} is not a member; list the members with 'members'"))
}

/// Returns `Done` for a change that needs no further request, or `Wait` while the membership is still changing.
fn in_effect(now: &MembersReply) -> Next {
    if now.changing { Next::Wait(Waits::Change) } else { Next::Done }
}

fn add(request: MemberRequest, outcome: String, removes_voter: Option<u64>) -> Next {
    Next::Request(Step { request: Request::Add(request), outcome, removes_voter })
}

fn add_learner(id: u64, address: Option<&String>, store: Option<&String>) -> Next {
    let (address, store) = (address.cloned(), store.cloned());
    let request = MemberRequest { id, address, store, learner: true, ..Default::default() };
    add(request, format!("node {id} is a learner"), None)
}

/// Returns the next step of a promotion. It waits for a learner that is far behind, or that the leader has not heard
/// from: as a voter, that node could raise the quorum size without helping to reach it. Only the leader knows the
/// learner's progress, so if another node sent `now`, the promotion is requested and the leader decides.
fn promote(now: &MembersReply, found: &MemberReply, replaces: Option<u64>) -> Next {
    let id = found.id;
    let is_from_leader =
        now.members.iter().any(|member| Some(member.id) == now.leader_id && member.matched_index.is_some());
    match (found.matched_index, found.behind) {
        (Some(1..), Some(behind)) if !has_caught_up(behind) => Next::Wait(Waits::CatchUp { id, behind }),
        (None | Some(0), _) if is_from_leader => Next::Wait(Waits::Silent { id }),
        _ => {
            let instead = replaces.map_or_else(String::new, |old| format!(" instead of node {old}"));
            add(MemberRequest { id, replaces, ..Default::default() }, format!("node {id} votes{instead}"), replaces)
        }
    }
}

fn set_priority(now: &MembersReply, member: &MemberReply, priority: u8) -> Next {
    if member.priority == priority {
        return in_effect(now);
    }
    let request = MemberRequest { id: member.id, priority: Some(priority), ..Default::default() };
    add(request, format!("node {} has priority {priority}", member.id), None)
}

fn remove(member: &MemberReply) -> Next {
    let id = member.id;
    if member.outgoing && !member.voter {
        return Next::Wait(Waits::Change);
    }
    Next::Request(Step {
        request: Request::Remove(id),
        outcome: format!("node {id} is removed"),
        removes_voter: Some(id),
    })
}

fn store_id(text: &str) -> Result<String, String> {
    match u128::from_str_radix(text, 16) {
        Ok(id) if id > 0 && !text.starts_with('+') => Ok(format!("{id:032x}")),
        _ => Err("a data directory's id has up to 32 hexadecimal digits; 'kv-service inspect DIR' shows it".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn member(id: u64, voter: bool, matched_index: Option<u64>) -> MemberReply {
        let (address, store) = (format!("h:{id}"), format!("{id:032x}"));
        let behind = matched_index.map(|matched| 9000 - matched);
        MemberReply { id, address, http: None, store, voter, outgoing: false, priority: 0, matched_index, behind }
    }

    /// Returns the response of leader 1 in a cluster of voters 1 to 3 and `fourth`.
    fn with(fourth: MemberReply) -> MembersReply {
        let members = (1..=3).map(|id| member(id, true, Some(9000))).chain([fourth]).collect();
        MembersReply {
            version: 3,
            changing: false,
            leader_id: Some(1),
            cluster_id: "c".into(),
            members,
            removed: Vec::new(),
        }
    }

    fn add_fourth() -> MemberCommand {
        MemberCommand::Add { id: 4, address: "h:4".into(), store: Some(format!("{:032x}", 4)), learner: false }
    }

    fn request(change: &MemberCommand, now: &MembersReply) -> Request {
        let Next::Request(step) = change.next(now).unwrap() else { panic!("nothing is requested") };
        step.request
    }

    // The tests in kv-service/tests/command_line run each change end to end.

    #[test]
    fn if_another_node_than_the_leader_responds_the_leader_decides() {
        let mut from_follower = with(member(4, false, None));
        from_follower.members.iter_mut().for_each(|member| (member.matched_index, member.behind) = (None, None));
        let promote = Request::Add(MemberRequest { id: 4, ..Default::default() });
        assert_eq!(request(&add_fourth(), &from_follower), promote);
    }

    #[test]
    fn a_member_that_has_moved_keeps_its_role() {
        for voter in [true, false] {
            let moved = with(MemberReply { address: "h:9".into(), ..member(4, voter, Some(9000)) });
            let expected = MemberRequest { id: 4, address: Some("h:4".into()), learner: !voter, ..Default::default() };
            assert_eq!(request(&add_fourth(), &moved), Request::Add(expected));
        }
    }

    #[test]
    fn a_change_is_done_once_it_is_in_effect() {
        let mut changing = MembersReply { changing: true, ..with(member(4, true, Some(9000))) };
        assert_eq!(add_fourth().next(&changing).unwrap(), Next::Wait(Waits::Change));
        (changing.members[3].voter, changing.members[3].outgoing) = (false, true);
        assert_eq!(MemberCommand::Remove { id: 4 }.next(&changing).unwrap(), Next::Wait(Waits::Change));
    }

    #[test]
    fn a_replacement_refuses_swapped_ids_and_names_the_step_after_a_removal() {
        for (old, new, expected) in [(4, 3, "name the voter to remove first"), (5, 4, "'members promote 4'")] {
            let replace = MemberCommand::Replace { old, new, address: None, store: None };
            let error = replace.next(&with(member(4, false, Some(9000)))).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_replacement_that_votes_already_leaves_the_removal() {
        let replace = MemberCommand::Replace { old: 2, new: 4, address: None, store: None };
        assert_eq!(request(&replace, &with(member(4, true, Some(9000)))), Request::Remove(2));
    }
}
