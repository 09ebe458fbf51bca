//! Keeps a cluster's numbers rising through a restore or a recovery, so that they remain fencing tokens.
//!
//! The old cluster kept running after the backup, and so may other clusters that were restored from it. The outside world
//! has seen their revisions, indexes and ballots, which the backup does not know. So the numbers continue at the time of
//! the restore, in microseconds. A cluster that averages fewer than a million numbers per second never overtakes that clock.

use std::time::Duration;

use crate::ids::Ballot;
use crate::membership::Membership;

/// The start of 2026, in microseconds since 1970. From then on, the integers that are exact in JSON last for 285 years.
const EPOCH_UNIX_US: u64 = 1_767_225_600_000_000;

/// How far a restored cluster is at least ahead of its backup if the clock is behind that backup. At 100,000 numbers
/// per second, this many last four months.
pub const NUMBERS_SKIPPED: u64 = 1_000_000_000_000;

/// The rounds by which each microsecond raises a later cluster's ballots. They fit into an `i64` for 142 years.
const ROUNDS_PER_US: u64 = 1 << 11;
/// The rounds that an era of a restored cluster takes. At one election per second they last for eight years, and the
/// clock passes them within 131 ms.
const ROUNDS_PER_ERA: u64 = 1 << 28;

/// Returns the time of a restore in microseconds since 1970, on which its founders agree. Each founder has restored the
/// backup to a new store, whose id has the time. Only a recovery keeps a store, and it has one founder, who uses `now`.
pub fn time_of(founders: &Membership, now: Duration) -> u64 {
    if founders.members.len() == 1 {
        return now.as_micros().try_into().unwrap_or(0);
    }
    founders.members.values().map(|founder| founder.store.unix_us()).max().unwrap_or(0)
}

/// Returns the number at which a cluster continues that was restored at this time, from a backup with the number `last`.
pub fn first_number(last: u64, restored_unix_us: u64) -> u64 {
    match restored_unix_us.saturating_sub(EPOCH_UNIX_US) {
        clock if clock > last => clock,
        // The clock is wrong, or an import has brought higher numbers. The clock still tells two restores apart.
        _ => last + NUMBERS_SKIPPED + restored_unix_us % NUMBERS_SKIPPED,
    }
}

/// Returns the ballot that a cluster shows to the outside. `restored_at` is its [`first_number`], or zero if it was not
/// restored, which leaves the ballot unchanged. An engine's own ballots restart with each cluster.
///
/// The results have the order of the ballots, but no meaningful [era](Ballot::era).
pub fn fencing_token(ballot: Ballot, restored_at: u64) -> Ballot {
    if restored_at == 0 {
        return ballot;
    }
    let rounds = u64::from(ballot.era().number) * ROUNDS_PER_ERA + ballot.round_in_era();
    // An import can bring numbers beyond any clock. The rounds must still have room to rise.
    let first = restored_at.saturating_mul(ROUNDS_PER_US).min(u64::MAX / 2);
    Ballot::new(first + rounds, ballot.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Era, NodeId};

    const HOUR_US: u64 = 3_600_000_000;

    fn at(hours: u64) -> u64 {
        EPOCH_UNIX_US + (10_000 + hours) * HOUR_US
    }

    #[test]
    fn a_later_restore_is_ahead_of_an_earlier_one_whatever_its_backup() {
        let first = first_number(500, at(0));
        // The first cluster takes 100,000 numbers per second.
        for backup in [500, 900, first, first + HOUR_US / 10] {
            let (second, third) = (first_number(backup, at(1)), first_number(backup, at(2)));
            assert!(second > first + HOUR_US / 10 && third > second + HOUR_US / 10, "{backup}");
        }
    }

    #[test]
    fn a_clock_that_is_behind_the_backup_lowers_no_number() {
        for (backup, unix_us) in [(500, 0), (1 << 52, EPOCH_UNIX_US + HOUR_US)] {
            let (first, second) = (first_number(backup, unix_us), first_number(backup, unix_us + HOUR_US));
            assert!(first >= backup + NUMBERS_SKIPPED && second == first + HOUR_US);
        }
    }

    #[test]
    fn tokens_rise_through_elections_switches_and_restores_of_one_backup() {
        let eras =
            || std::iter::successors(Some(Era::FIRST), |era| Some(era.next(2 - (era.number % 3) as u8))).take(100);
        let ballots = || eras().flat_map(|era| [1, 2, 1_000_000].map(|round| era.first_ballot().round + round));
        let tokens = [0, first_number(500, at(0)), first_number(500, at(1))].into_iter().flat_map(|restored_at| {
            ballots().map(move |round| fencing_token(Ballot::new(round, NodeId(1)), restored_at))
        });
        assert!(tokens.is_sorted_by(|earlier, later| earlier < later));
    }
}
