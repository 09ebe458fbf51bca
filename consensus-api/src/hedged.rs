//! Commands that a protocol may decide in several slots, and the filter that lets only the first copy take effect.
//!
//! ```text
//!   log      … │ 2/1 #7 │ 3/1 #4 │ 2/1 #9 │ 2/1 #7 │ 2/1 #8 │ …      origin/boot #number
//!   applied  … │ yes    │ yes    │ yes    │ no-op  │ yes    │ …
//! ```
//!
//! A node that forwards a command and then proposes it too cannot prevent that both attempts succeed. So it numbers its
//! commands, and each command names the lowest number for which the node still waits. The filter needs to remember only
//! the numbers from there on (Raft thesis §6.3). It is replicated state: snapshots contain it.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};

use crate::entry::Payload;
use crate::ids::{NodeId, RequestId};

/// The position of a [hedged](Payload::Hedged) command among the commands of its origin, since the origin's start or
/// the start of the era.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Serial {
    /// The number of the command. The numbers are consecutive.
    pub number: u64,
    /// The origin knows all its commands with lower numbers to be decided, or has given them up. At most
    /// [`Limits::uncommitted_entries_max`](crate::Limits::uncommitted_entries_max) below `number`.
    pub pending_from: u64,
}

/// The hedged commands that have taken effect. It is empty unless the engine of the current era hedges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct DuplicateFilter {
    origins: BTreeMap<NodeId, Origin>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
struct Origin {
    boot: u64,
    // Every lower number counts as seen.
    floor: u64,
    seen: BTreeSet<u64>,
}

impl DuplicateFilter {
    /// Registers the next committed entry, and returns whether it takes effect. If not, treat it as a no-op; the filter
    /// is then unchanged.
    ///
    /// Only hedged commands are refused: a second copy, a command that its origin has given up, and a command from
    /// before the origin's last known start. A membership change and a StopSign empty the filter, because a node may
    /// return from them with a blank disk or new numbers. So after such an entry, a protocol must decide only commands
    /// whose origin has seen the entry, and has therefore seen all earlier decisions.
    #[inline]
    pub fn admit(&mut self, payload: &Payload) -> bool {
        match payload {
            Payload::Hedged { id, serial, .. } => return self.admit_command(*id, *serial),
            Payload::Membership { .. } | Payload::StopSign { .. } => self.origins.clear(),
            Payload::Noop | Payload::Command { .. } | Payload::Tick | Payload::Leader(_) => {}
        }
        true
    }

    fn admit_command(&mut self, id: RequestId, serial: Serial) -> bool {
        let origin = self.origins.entry(id.origin).or_default();
        if id.boot > origin.boot {
            *origin = Origin { boot: id.boot, ..Origin::default() };
        }
        if id.boot < origin.boot || serial.number < origin.floor || origin.seen.contains(&serial.number) {
            return false;
        }
        origin.floor = origin.floor.max(serial.pending_from);
        if serial.number == origin.floor {
            origin.floor += 1;
        } else {
            origin.seen.insert(serial.number);
        }
        while let Some(lowest) = origin.seen.first().copied().filter(|lowest| *lowest <= origin.floor) {
            origin.seen.pop_first();
            origin.floor = origin.floor.max(lowest + 1);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::entry::Data;
    use crate::ids::{EngineName, StoreId};
    use crate::membership::{Member, Membership};

    fn hedged(origin: u64, boot: u64, number: u64, pending_from: u64) -> Payload {
        let id = RequestId { origin: NodeId(origin), boot, sequence: number };
        Payload::Hedged { id, data: Data::from("x"), serial: Serial { number, pending_from } }
    }

    /// Returns whether the filter admits `payload`, and checks that a refusal leaves the filter unchanged.
    fn admits(filter: &mut DuplicateFilter, payload: &Payload) -> bool {
        let before = filter.clone();
        let is_admitted = filter.admit(payload);
        assert!(is_admitted || *filter == before, "a refused command has changed the filter");
        is_admitted
    }

    #[test]
    fn only_the_first_copy_is_admitted_in_any_order() {
        for sequence in 0..4_u64.pow(6) {
            let (mut filter, mut seen) = (DuplicateFilter::default(), BTreeSet::new());
            for number in (0..6).map(|digit| sequence / 4_u64.pow(digit) % 4) {
                assert_eq!(admits(&mut filter, &hedged(1, 1, number, 0)), seen.insert(number), "sequence {sequence}");
            }
        }
    }

    #[test]
    fn a_command_that_its_origin_has_given_up_is_refused() {
        let mut filter = DuplicateFilter::default();
        assert!(admits(&mut filter, &hedged(1, 1, 5, 3)));
        assert!(!admits(&mut filter, &hedged(1, 1, 2, 0)));
        assert!(admits(&mut filter, &hedged(1, 1, 3, 0)));
        assert!(!admits(&mut filter, &hedged(1, 1, 1, 0)), "an older `pending_from` does not lower the floor");
    }

    #[test]
    fn the_filter_remembers_only_numbers_above_a_gap() {
        let mut filter = DuplicateFilter::default();
        let mut after = |number, pending_from| {
            assert!(admits(&mut filter, &hedged(1, 1, number, pending_from)));
            let origin = &filter.origins[&NodeId(1)];
            (origin.floor, origin.seen.len())
        };
        assert_eq!([after(1, 0), after(2, 0), after(0, 0)], [(0, 1), (0, 2), (3, 0)]);
        assert_eq!([after(5, 3), after(9, 7)], [(3, 1), (7, 1)]);
    }

    #[test]
    fn a_later_start_replaces_the_numbers_of_its_origin_only() {
        let mut filter = DuplicateFilter::default();
        for first_copy in [hedged(1, 1, 0, 0), hedged(2, 1, 0, 0), hedged(1, 2, 0, 0), hedged(2, 1, 1, 0)] {
            assert!(admits(&mut filter, &first_copy));
        }
        assert!(!admits(&mut filter, &hedged(1, 1, 1, 0)));
        assert!(!admits(&mut filter, &hedged(2, 1, 0, 0)));
    }

    #[test]
    fn a_membership_change_and_a_stop_sign_empty_the_filter() {
        let member = Member { address: "host:1".to_owned(), store: StoreId(1), priority: 0 };
        let (id, membership) = (RequestId::default(), Arc::new(Membership::of_voters([(NodeId(1), member)])));
        let mut filter = DuplicateFilter::default();
        assert!(filter.admit(&hedged(1, 5, 0, 0)) && filter.admit(&hedged(2, 5, 0, 0)));
        assert!(filter.admit(&Payload::Membership { id, membership: membership.clone() }));
        assert!(filter.admit(&hedged(1, 1, 0, 0)) && filter.admit(&hedged(2, 1, 0, 0)));
        assert!(filter.admit(&Payload::StopSign { id, engine: EngineName::new("next"), membership, position: 1 }));
        assert_eq!(filter, DuplicateFilter::default());
    }
}
