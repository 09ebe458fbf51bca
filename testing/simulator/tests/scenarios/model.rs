//! Model checking in small scopes. `simulator model` searches larger ones.
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;
use simulator::Family;
use simulator::model::{Bug, Change, Checkable, Invariant, Report, Scope, SlotScope, check, check_slot};

fn search<P: Checkable>(scope: Scope) -> Report {
    let report = check::<P>(scope, &|_| ()).expect("the engine starts on an empty disk");
    println!("{report}");
    report
}

/// The search is complete, violates no invariant and reaches all expected states.
fn check_complete<P: Checkable>(scope: Scope) {
    let report = search::<P>(scope);
    assert!(report.is_good(), "{report}");
    assert!(report.is_complete, "{report}");
}

/// The inserted bug violates this invariant.
fn check_finds<P: Checkable>(invariant: Invariant, scope: Scope) {
    let report = search::<P>(Scope { seek: Some(invariant), max_states: 6_000_000, ..scope });
    let finding = report.found(invariant).unwrap_or_else(|| panic!("{invariant:?} was not found: {report}"));
    assert!(finding.path.iter().any(|step| step.contains("loses power")), "{report}");
}

/// Early and optimistic appends multiply the states by about four, so these scopes are smaller.
#[test]
fn raft_is_safe_with_its_optimisations() {
    check_complete::<Raft>(Scope { crashes: 0, slow_disks: 0, ..Scope::default() });
    check_complete::<Raft>(Scope { campaigns: 1, ..Scope::default() });
}

#[test]
fn sending_votes_before_they_are_durable_allows_two_leaders() {
    let scope = Scope { bug: Some(Bug::SendsBeforeDurable), commands: 0, ..Scope::default() };
    check_finds::<Raft>(Invariant::ElectionSafety, scope);
}

#[test]
fn losing_votes_in_a_power_failure_allows_two_leaders() {
    let scope = Scope { bug: Some(Bug::ForgetsHardState), commands: 0, slow_disks: 0, ..Scope::default() };
    check_finds::<Raft>(Invariant::ElectionSafety, scope);
}

#[test]
fn the_report_says_that_a_search_reached_its_limit() {
    let report = search::<Raft>(Scope { max_states: 5_000, ..Scope::default() });
    assert!(!report.is_complete && report.states >= 5_000 && report.violations().next().is_none(), "{report}");
}

fn with_write_quorum(size: u8, nodes: u8) -> Scope {
    Scope { nodes, write_quorum: Some(size), crashes: 0, slow_disks: 0, ..Scope::default() }
}

#[test]
fn both_engines_are_safe_with_other_write_quorums() {
    for scope in [with_write_quorum(1, 3), with_write_quorum(3, 3)] {
        check_complete::<Raft>(scope.clone());
        check_complete::<MultiPaxos>(scope);
    }
    // Raft's leaders commit their no-ops; a command would take over a million states.
    check_complete::<Raft>(Scope { commands: 0, textbook: true, ..with_write_quorum(2, 4) });
    check_complete::<MultiPaxos>(with_write_quorum(2, 4));
}

#[test]
fn an_election_that_misses_a_write_quorum_allows_two_chosen_values() {
    let (bug, seek) = (Some(Bug::DisjointQuorums), Some(Invariant::Agreement));
    let scope = Scope { bug, seek, commands: 2, ..with_write_quorum(1, 3) };
    for report in [search::<Raft>(scope.clone()), search::<MultiPaxos>(scope)] {
        assert!(report.found(Invariant::Agreement).is_some(), "{report}");
    }
}

fn has_message(report: &Report, start: &str, end: &str) -> bool {
    report.messages.iter().any(|message| message.starts_with(start) && message.ends_with(end))
}

/// The command overtakes the no-op, so the leader has sent it before any reply.
#[test]
fn the_search_reaches_optimistic_and_early_appends() {
    let report = search::<Raft>(Scope { campaigns: 1, crashes: 0, ..Scope::default() });
    assert!(report.is_good() && report.is_complete, "{report}");
    assert!(has_message(&report, "AppendReply 1.1 conflict prev=1", "xlen=0 kept"), "{:#?}", report.messages);
}

/// A first promise carries no value that the candidate holds, so the two nodes report the slot as a write quorum.
#[test]
fn the_search_reaches_promises_with_ranges_and_fetched_values() {
    let report = search::<MultiPaxos>(Scope { crashes: 0, slow_disks: 0, ..Scope::default() });
    assert!(report.is_good() && report.is_complete, "{report}");
    assert!(has_message(&report, "Prepare 2.2 from=1", ""), "{:#?}", report.messages);
    assert!(has_message(&report, "Promise 2.2 from=1 [1@1.1] values=[] chosen=0", ""), "{:#?}", report.messages);
    assert!(has_message(&report, "Promise 2.2 from=1 [1@1.1] values=[1@1.1", ""), "{:#?}", report.messages);
    assert!(has_message(&report, "LearnRequest 1…1", "accepted"), "{:#?}", report.messages);
    check_complete::<MultiPaxos>(Scope { crashes: 0, slow_disks: 0, textbook: true, ..Scope::default() });
}

fn with_quorum_read() -> Scope {
    Scope { campaigns: 1, quorum_read: true, crashes: 0, slow_disks: 0, ..Scope::default() }
}

#[test]
fn a_read_without_a_quorum_misses_an_applied_entry() {
    let scope = Scope { bug: Some(Bug::ReadsLocally), ..with_quorum_read() };
    for report in [search::<Raft>(scope.clone()), search::<MultiPaxos>(scope)] {
        assert!(report.found(Invariant::LinearizableReads).is_some(), "{report}");
    }
}

scenarios! {
    all {
        a_change_of_voters_is_safe,
        a_change_of_learners_and_then_of_voters_is_safe,
        a_snapshot_is_safe_with_one_leader,
        removing_the_entries_above_a_snapshot_loses_an_applied_entry,
    }
    multi_paxos("Only Multi-Paxos has slots between a change and its effect.") {
        changes_are_safe_with_two_leaders,
        changes_are_safe_with_a_command,
        changes_are_safe_with_a_power_failure,
    }
}

fn with_changes(changes: &[Change]) -> Scope {
    let scope = Scope { campaigns: 1, commands: 0, crashes: 0, slow_disks: 0, ..Scope::default() };
    Scope { changes: changes.to_vec(), window: 2, ..scope }
}

/// The search of QuePaxa begins with a leader, and the other engines need one campaign.
fn with_one_leader<P: Checkable>(scope: Scope) -> Scope {
    Scope { campaigns: u8::from(P::FAMILY != Family::QuePaxa), ..scope }
}

fn a_change_of_voters_is_safe<P: Checkable>() {
    check_complete::<P>(with_one_leader::<P>(with_changes(&[Change::LeaderAlone])));
}

/// A Multi-Paxos leader that nodes 1 and 2 have elected asks for the promise of node 3 together with the second change.
fn a_change_of_learners_and_then_of_voters_is_safe<P: Checkable>() {
    check_complete::<P>(with_one_leader::<P>(with_changes(&[Change::AddLearner, Change::LeaderAndThird])));
}

fn changes_are_safe_with_two_leaders() {
    for change in [Change::LeaderAlone, Change::AddLearner] {
        check_complete::<MultiPaxos>(Scope { campaigns: 2, ..with_changes(&[change]) });
    }
}

/// A change of voters with α = 2 and a command has too many states for a test.
fn changes_are_safe_with_a_command() {
    check_complete::<MultiPaxos>(Scope { commands: 1, window: 1, ..with_changes(&[Change::LeaderAlone]) });
    check_complete::<MultiPaxos>(Scope { commands: 1, ..with_changes(&[Change::AddLearner]) });
}

fn changes_are_safe_with_a_power_failure() {
    for change in [Change::LeaderAlone, Change::LeaderAndThird] {
        check_complete::<MultiPaxos>(Scope { crashes: 1, ..with_changes(&[change]) });
    }
}

/// Node 1 leads, and node 1 or 2 receives a command.
fn after_first_election() -> Scope {
    Scope { campaigns: 0, crashes: 0, slow_disks: 0, ..Scope::default() }
}

/// The first states of a breadth-first search violate no invariant and include all expected states.
fn check_bounded<P: Checkable>(max_states: usize, scope: Scope) {
    let report = search::<P>(Scope { max_states, ..scope });
    assert!(report.is_good(), "{report}");
}

#[test]
fn quepaxa_is_safe_with_a_command_and_a_power_failure() {
    check_complete::<QuePaxa>(Scope { crashes: 1, slow_disks: 1, ..after_first_election() });
}

#[test]
fn quorum_reads_of_quepaxa_are_linearizable() {
    let scope = Scope { quorum_read: true, ..after_first_election() };
    check_complete::<QuePaxa>(scope.clone());
    let report = search::<QuePaxa>(Scope { bug: Some(Bug::ReadsLocally), ..scope });
    assert!(report.found(Invariant::LinearizableReads).is_some(), "{report}");
}

/// The inserted bug violates this invariant, on a path that has a step with these words.
fn check_bug<P: Checkable>(bug: Bug, invariant: Invariant, scope: Scope, words: &str) {
    let report = search::<P>(Scope { bug: Some(bug), seek: Some(invariant), max_states: 1_000_000, ..scope });
    let finding = report.found(invariant).unwrap_or_else(|| panic!("{bug:?} was not found: {report}"));
    assert!(finding.path.iter().any(|step| step.contains(words)), "{report}");
}

/// A node hedges once, and each slot may take one round. No such search is complete within a million states. With two
/// nodes it reaches longer paths.
fn with_hedge(nodes: u8) -> Scope {
    Scope { nodes, hedges: 1, last_step: 7, ..after_first_election() }
}

#[test]
fn a_hedged_command_is_applied_once() {
    check_bounded::<QuePaxa>(30_000, with_hedge(2));
}

#[test]
fn a_read_that_drives_a_stalled_slot_is_linearizable() {
    check_bounded::<QuePaxa>(60_000, Scope { quorum_read: true, ..with_hedge(3) });
}

#[test]
fn without_the_duplicate_filter_a_hedged_command_is_applied_twice() {
    check_bug::<QuePaxa>(Bug::AppliesCopies, Invariant::AppliedOnce, with_hedge(2), "hedging delay");
}

/// Any node takes one snapshot, and the others may install it.
fn with_snapshot<P: Checkable>() -> Scope {
    with_one_leader::<P>(Scope { snapshots: 1, textbook: true, ..after_first_election() })
}

fn a_snapshot_is_safe_with_one_leader<P: Checkable>() {
    check_complete::<P>(with_snapshot::<P>());
    check_bounded::<P>(40_000, Scope { commands: 2, ..with_snapshot::<P>() });
}

fn a_snapshot_is_safe_with_a_power_failure<P: Checkable>() {
    check_complete::<P>(Scope { crashes: 1, slow_disks: 1, ..with_snapshot::<P>() });
}

fn a_snapshot_is_safe_with_two_leaders<P: Checkable>() {
    let scope = with_snapshot::<P>();
    check_bounded::<P>(400_000, Scope { campaigns: scope.campaigns + 1, ..scope });
}

fn removing_the_entries_above_a_snapshot_loses_an_applied_entry<P: Checkable>() {
    for (bug, words) in [(Bug::SnapshotClearsLog, "takes a snapshot"), (Bug::InstallationClearsLog, "installs")] {
        check_bug::<P>(bug, Invariant::Durability, Scope { commands: 2, ..with_snapshot::<P>() }, words);
    }
}

fn one_slot(last_step: u8, slot_scope: SlotScope) -> Scope {
    Scope { last_step, slot_scope, crashes: 0, ..Scope::default() }
}

fn search_slot(scope: Scope) -> Report {
    let report = check_slot(scope, &|_| ());
    println!("{report}");
    report
}

fn check_slot_complete(scope: Scope) {
    let report = search_slot(scope);
    assert!(report.is_good() && report.is_complete, "{report}");
}

/// The bug leads to two decided values, on a path that has a step with these words.
fn check_slot_finds(bug: Bug, scope: Scope, words: &str) {
    let report = search_slot(Scope { bug: Some(bug), seek: Some(Invariant::Agreement), ..scope });
    let finding = report.found(Invariant::Agreement).unwrap_or_else(|| panic!("{bug:?} was not found: {report}"));
    assert!(finding.path.iter().any(|step| step.contains(words)), "{report}");
}

#[test]
fn a_slot_is_safe_for_two_rounds() {
    check_slot_complete(one_slot(11, SlotScope::default()));
}

#[test]
fn a_slot_is_safe_with_requests_in_any_order() {
    check_slot_complete(one_slot(7, SlotScope { any_order: true, ..SlotScope::default() }));
}

#[test]
fn a_response_before_its_sync_allows_two_decided_values() {
    let scope = Scope { crashes: 1, ..one_slot(6, SlotScope::default()) };
    check_slot_finds(Bug::SendsBeforeDurable, scope, "loses power");
}

#[test]
fn reusing_the_highest_priority_after_a_restart_allows_two_decided_values() {
    let scope = one_slot(4, SlotScope { restarts: 1, ..SlotScope::default() });
    check_slot_finds(Bug::ReusesLeaderPriority, scope, "proposer 1 restarts");
}

#[test]
fn two_leaders_of_one_slot_allow_two_decided_values() {
    check_slot_finds(Bug::TwoLeaders, one_slot(4, SlotScope::default()), "(H, value 2/1)");
}

mod long {
    use super::*;

    scenarios! {
        long { a_snapshot_is_safe_with_a_power_failure, a_snapshot_is_safe_with_two_leaders }
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn raft_is_safe_with_two_campaigns_and_a_power_failure() {
        check_complete::<Raft>(Scope { textbook: true, ..Scope::default() });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn multi_paxos_is_safe_with_two_campaigns_and_a_power_failure() {
        check_complete::<MultiPaxos>(Scope::default());
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn raft_is_safe_with_two_commands_of_two_leaders() {
        check_complete::<Raft>(Scope { commands: 2, crashes: 0, slow_disks: 0, textbook: true, ..Scope::default() });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn multi_paxos_is_safe_with_two_commands_of_two_leaders() {
        // Each value may arrive in a promise or be fetched, which makes 4.1 million states.
        let large = Scope { max_states: 6_000_000, depth_first: true, ..Scope::default() };
        check_complete::<MultiPaxos>(Scope { commands: 2, crashes: 0, slow_disks: 0, ..large });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn both_engines_are_safe_with_heartbeats_and_rejections() {
        let scope = Scope { campaigns: 1, all_messages: true, ..Scope::default() };
        check_complete::<Raft>(scope.clone());
        check_complete::<MultiPaxos>(scope);
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn sending_promises_before_they_are_durable_allows_two_chosen_values() {
        let scope = Scope { bug: Some(Bug::SendsBeforeDurable), commands: 2, ..Scope::default() };
        check_finds::<MultiPaxos>(Invariant::Agreement, scope);
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn losing_promises_in_a_power_failure_allows_two_chosen_values() {
        let scope = Scope { bug: Some(Bug::ForgetsHardState), commands: 2, slow_disks: 0, ..Scope::default() };
        check_finds::<MultiPaxos>(Invariant::Agreement, scope);
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn depth_first_and_breadth_first_reach_the_same_states() {
        let scope = Scope { campaigns: 1, commands: 2, ..Scope::default() };
        let breadth = search::<MultiPaxos>(scope.clone());
        let depth = search::<MultiPaxos>(Scope { depth_first: true, ..scope });
        assert!(breadth.is_complete && depth.is_complete, "{breadth}{depth}");
        assert_eq!((breadth.states, breadth.steps), (depth.states, depth.steps));
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn quorum_reads_of_raft_are_linearizable() {
        let report = search::<Raft>(with_quorum_read());
        assert!(report.is_good() && report.is_complete, "{report}");
        assert!(has_message(&report, "Fetched", "noop]"), "{:#?}", report.messages);
        check_complete::<Raft>(Scope { campaigns: 2, commands: 0, ..with_quorum_read() });
        check_complete::<Raft>(Scope { crashes: 1, commands: 0, ..with_quorum_read() });
        check_complete::<Raft>(Scope { write_quorum: Some(1), commands: 0, ..with_quorum_read() });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn quorum_reads_of_multi_paxos_are_linearizable() {
        check_complete::<MultiPaxos>(Scope { crashes: 1, ..with_quorum_read() });
        check_complete::<MultiPaxos>(Scope { campaigns: 2, ..with_quorum_read() });
        check_complete::<MultiPaxos>(Scope { write_quorum: Some(1), ..with_quorum_read() });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn quepaxa_is_safe_when_a_campaign_races_with_a_command() {
        check_bounded::<QuePaxa>(1_000_000, Scope { campaigns: 1, ..after_first_election() });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn quepaxa_is_safe_when_a_campaign_races_with_a_command_and_a_power_failure() {
        check_bounded::<QuePaxa>(
            1_000_000,
            Scope { campaigns: 1, crashes: 1, slow_disks: 1, ..after_first_election() },
        );
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn hedging_is_safe_with_three_nodes() {
        check_bounded::<QuePaxa>(600_000, with_hedge(3));
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn hedging_is_safe_with_a_snapshot_and_a_power_failure() {
        check_bounded::<QuePaxa>(600_000, Scope { snapshots: 1, crashes: 1, ..with_hedge(2) });
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_snapshot_without_the_duplicate_filter_lets_a_hedged_command_apply_twice() {
        let scope = Scope { snapshots: 1, ..with_hedge(2) };
        check_bug::<QuePaxa>(Bug::SnapshotLacksDuplicateFilter, Invariant::AppliedOnce, scope, "installs the snapshot");
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_slot_is_safe_without_a_leader() {
        check_slot_complete(one_slot(11, SlotScope { no_leader: true, ..SlotScope::default() }));
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_slot_is_safe_with_a_delayed_response() {
        check_slot_complete(one_slot(6, SlotScope { delayed: 1, ..SlotScope::default() }));
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn a_slot_is_safe_with_restarts() {
        check_slot_complete(one_slot(7, SlotScope { restarts: 1, ..SlotScope::default() }));
        check_slot_complete(Scope { crashes: 1, ..one_slot(7, SlotScope::default()) });
    }
}
