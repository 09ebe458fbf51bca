//! Commands that may be committed several times, and the filter that lets only the first copy take effect.

use serde::{Deserialize, Serialize};

use crate::entry::{Payload, Serial};
use crate::ids::{LogIndex, NodeId, RequestId};
use crate::membership::MEMBERS_MAX;

/// The maximum number of processes that a [`DuplicateFilter`] remembers.
pub const PROCESSES_MAX: usize = 2 * MEMBERS_MAX;

/// The hedged commands that have taken effect.
///
/// ```text
///   log      … │ 2/a #7 │ 3/b #4 │ 2/a #9 │ 2/a #7 │ 2/a #8 │ …      origin/boot #number
///   applied  … │ yes    │ yes    │ yes    │ no-op  │ yes    │ …
/// ```
///
/// A node that sends a command to a new leader, or proposes it itself, cannot prevent that an earlier attempt succeeds
/// too. So each process numbers its commands, and each command names the lowest number for which the process still
/// waits. The filter needs to remember only the numbers from there on (Raft thesis §6.3). It is replicated state:
/// snapshots contain it.
///
/// Boot ids have no order, so the filter cannot tell which processes have exited. It remembers the processes that wrote
/// last, and refuses every command that is old enough to have taken effect in the part of the log that it has forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DuplicateFilter {
    // Ordered by `last_index`.
    processes: Vec<Process>,
    // The filter may have forgotten commands up to this index.
    forgotten_through: LogIndex,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Process {
    id: (NodeId, u64),
    // The index of the last command that has taken effect.
    last_index: LogIndex,
    // Every lower number counts as seen.
    floor: u64,
    // The seen numbers above the floor, as sorted half-open ranges that do not touch.
    seen: Vec<(u64, u64)>,
}

impl Process {
    fn has_seen(&self, number: u64) -> bool {
        let range = self.seen.get(self.seen.partition_point(|(_, end)| *end <= number));
        number < self.floor || range.is_some_and(|(first, _)| *first <= number)
    }

    fn add(&mut self, Serial { number, pending_from, .. }: Serial) {
        self.floor = self.floor.max(pending_from);
        if number <= self.floor {
            self.floor = self.floor.max(number.saturating_add(1));
        } else {
            self.add_above_floor(number);
        }
        let reached = self.seen.partition_point(|(first, _)| *first <= self.floor);
        self.floor = self.seen.drain(..reached).fold(self.floor, |floor, (_, end)| floor.max(end));
    }

    fn add_above_floor(&mut self, number: u64) {
        let new = (number, number.saturating_add(1));
        let from = self.seen.partition_point(|(_, end)| *end < new.0);
        let to = self.seen.partition_point(|(first, _)| *first <= new.1);
        let merged = self.seen.drain(from..to).fold(new, |all, range| (all.0.min(range.0), all.1.max(range.1)));
        self.seen.insert(from, merged);
    }
}

impl DuplicateFilter {
    /// Registers the next committed entry, which has this index and payload, and returns whether it takes effect. If
    /// not, treat it as a no-op; the filter is then unchanged.
    ///
    /// Only hedged commands are refused: a second copy, a command that its process has given up, and a command that was
    /// created before the last entry that the filter has forgotten. All later copies of a refused command are refused
    /// too. The filter forgets everything at a StopSign, because the next engine numbers its commands anew.
    #[inline]
    pub fn admit(&mut self, index: LogIndex, payload: &Payload) -> bool {
        match payload {
            Payload::Hedged { id, serial, .. } if self.refuses(*id, *serial) => return false,
            Payload::Hedged { id, serial, .. } => self.latest_process(*id, index).add(*serial),
            Payload::StopSign { .. } => *self = DuplicateFilter { processes: Vec::new(), forgotten_through: index },
            Payload::Noop
            | Payload::Command { .. }
            | Payload::Membership { .. }
            | Payload::Tick
            | Payload::Leader(_) => {}
        }
        true
    }

    /// Returns whether [`admit`](Self::admit) would refuse this command. If not, no copy has taken effect so far.
    pub fn refuses(&self, id: RequestId, serial: Serial) -> bool {
        serial.after < self.forgotten_through
            || self.position(id).is_some_and(|position| self.processes[position].has_seen(serial.number))
    }

    fn position(&self, id: RequestId) -> Option<usize> {
        self.processes.iter().rposition(|process| process.id == (id.origin, id.boot))
    }

    /// Moves the process of a command at `index` to the end of the list, and returns it.
    fn latest_process(&mut self, id: RequestId, index: LogIndex) -> &mut Process {
        match self.position(id) {
            Some(position) => self.processes[position..].rotate_left(1),
            None => self.processes.push(Process { id: (id.origin, id.boot), ..Process::default() }),
        }
        if self.processes.len() > PROCESSES_MAX {
            self.forgotten_through = self.processes.remove(0).last_index;
        }
        let last = self.processes.len() - 1;
        self.processes[last].last_index = index;
        &mut self.processes[last]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::entry::Data;
    use crate::ids::EngineName;

    /// A filter, and the last index that it has seen.
    #[derive(Default)]
    struct Log(DuplicateFilter, LogIndex);

    impl Log {
        /// Returns whether the filter admits `payload`, and checks that a refusal leaves the filter unchanged.
        fn admits(&mut self, payload: &Payload) -> bool {
            let before = self.0.clone();
            self.1 = self.1.next();
            let is_admitted = self.0.admit(self.1, payload);
            assert!(is_admitted || self.0 == before, "a refused command has changed the filter");
            is_admitted
        }
    }

    fn hedged(boot: u64, number: u64, pending_from: u64) -> Payload {
        created_after(LogIndex::ZERO, boot, number, pending_from)
    }

    fn created_after(after: LogIndex, boot: u64, number: u64, pending_from: u64) -> Payload {
        let id = RequestId { origin: NodeId(1), boot, sequence: number };
        Payload::Hedged { id, data: Data::from("x"), serial: Serial { number, pending_from, after } }
    }

    #[test]
    fn only_the_first_copy_is_admitted_in_any_order() {
        for sequence in 0..6_u64.pow(6) {
            let (mut log, mut seen) = (Log::default(), BTreeSet::new());
            for number in (0..6).map(|digit| sequence / 6_u64.pow(digit) % 6) {
                assert_eq!(log.admits(&hedged(1, number, 0)), seen.insert(number), "sequence {sequence}");
            }
        }
    }

    #[test]
    fn a_command_that_its_process_has_given_up_is_refused() {
        let mut log = Log::default();
        assert!(log.admits(&hedged(1, 5, 3)));
        assert!(!log.admits(&hedged(1, 2, 0)));
        assert!(log.admits(&hedged(1, 3, 0)));
        assert!(!log.admits(&hedged(1, 1, 0)), "an older `pending_from` does not lower the floor");
    }

    #[test]
    fn the_filter_remembers_only_the_ranges_above_a_gap() {
        let mut log = Log::default();
        let mut after = |number, pending_from| {
            assert!(log.admits(&hedged(1, number, pending_from)));
            (log.0.processes[0].floor, log.0.processes[0].seen.len())
        };
        assert_eq!([after(1, 0), after(3, 0), after(2, 0), after(0, 0)], [(0, 1), (0, 2), (0, 1), (4, 0)]);
        assert_eq!([after(5, 4), after(9, 7)], [(4, 1), (7, 1)]);
    }

    #[test]
    fn the_processes_of_one_node_are_independent_whatever_their_boot_ids() {
        let mut log = Log::default();
        let commands = [hedged(5, 0, 0), hedged(1, 0, 0), hedged(9, 0, 0), hedged(1, 1, 1), hedged(5, 1, 1)];
        assert!(commands.iter().all(|first_copy| log.admits(first_copy)));
        assert!(commands.iter().all(|second_copy| !log.admits(second_copy)));
    }

    #[test]
    fn a_forgotten_process_repeats_no_command_and_can_still_write() {
        let mut log = Log::default();
        (0..=PROCESSES_MAX as u64).for_each(|boot| assert!(log.admits(&hedged(boot, 0, 0))));
        assert_eq!(log.0.processes.len(), PROCESSES_MAX);
        assert!(!log.admits(&hedged(0, 0, 0)));
        assert!(log.admits(&created_after(LogIndex(1), 0, 1, 0)));
        assert!(!log.admits(&hedged(0, 0, 0)) && !log.admits(&hedged(1, 0, 0)));
    }

    /// In Multi-Paxos a StopSign may be void, and the era then continues.
    #[test]
    fn after_a_stop_sign_the_numbers_start_again_and_no_earlier_command_is_admitted() {
        let (id, membership) = (RequestId::default(), Arc::default());
        let mut log = Log::default();
        assert!(log.admits(&hedged(1, 0, 0)));
        assert!(log.admits(&Payload::StopSign { id, engine: EngineName::new("next"), membership, position: 1 }));
        assert!(!log.admits(&hedged(1, 0, 0)));
        assert!(log.admits(&created_after(LogIndex(2), 1, 0, 0)));
    }

    #[test]
    fn a_copy_is_refused_after_a_membership_change() {
        let mut log = Log::default();
        assert!(log.admits(&hedged(1, 0, 0)));
        assert!(log.admits(&Payload::Membership { id: RequestId::default(), membership: Arc::default() }));
        assert!(!log.admits(&hedged(1, 0, 0)) && log.admits(&hedged(1, 1, 0)));
    }
}
