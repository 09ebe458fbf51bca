//! Decides which records at the end of a log recovery keeps after a power failure.
//!
//! ```text
//!   records   1 ········· 40 │ 41  42  ──  44     43 is missing, and no record marks it as synced:
//!             synced         │ kept    cut off    recovery keeps 41 and 42
//!
//!             1 ········· 40 │ 41  42  ──  44     44 marks 43 as synced: recovery fails
//! ```
//!
//! Each record holds its own number and the number of the last record that was synced before it was written. So
//! recovery can tell a missing record that no node has acknowledged from a lost record that may have been acknowledged.

use consensus_api::SeededRandom;

use super::DiskError;

/// What a power failure leaves of an unsynced record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    Complete,
    Torn,
    Missing,
}

impl WriteOutcome {
    /// Draws outcomes for this many records: all complete, all missing, or any subset with at most one torn record.
    pub fn draw(records: usize, random: &mut SeededRandom) -> Vec<WriteOutcome> {
        match random.below(8) {
            0 => vec![WriteOutcome::Complete; records],
            1 => vec![WriteOutcome::Missing; records],
            _ => {
                let one = |random: &mut SeededRandom| {
                    if random.below(2) == 0 { WriteOutcome::Complete } else { WriteOutcome::Missing }
                };
                let mut outcomes: Vec<WriteOutcome> = (0..records).map(|_| one(random)).collect();
                let torn = random.below(2 * records as u64) as usize;
                if let Some(outcome) = outcomes.get_mut(torn) {
                    *outcome = WriteOutcome::Torn;
                }
                outcomes
            }
        }
    }

    /// Returns outcomes in which the oldest `kept` records are complete and the others are missing.
    pub fn prefix(kept: usize, records: usize) -> Vec<WriteOutcome> {
        (0..records).map(|place| if place < kept { WriteOutcome::Complete } else { WriteOutcome::Missing }).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FoundRecord {
    pub(super) number: u64,
    /// The last record that was synced when this one was written.
    pub(super) synced: u64,
    pub(super) readable: bool,
}

/// Returns how many of the records found after number `last` recovery keeps.
pub(super) fn count_recoverable(last: u64, found: &[FoundRecord]) -> Result<usize, DiskError> {
    let in_place = found.iter().zip(last + 1..).take_while(|(found, number)| found.readable && found.number == *number);
    let count = in_place.count();
    let reached = last + count as u64;
    let through = found.iter().filter(|found| found.readable).map(|found| found.synced).max().unwrap_or(last);
    if through > reached { Err(DiskError::Lost { first: reached + 1, through }) } else { Ok(count) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(number: u64, synced: u64) -> FoundRecord {
        FoundRecord { number, synced, readable: true }
    }

    #[test]
    fn records_are_kept_up_to_the_first_gap() {
        assert_eq!(count_recoverable(40, &[]), Ok(0));
        assert_eq!(count_recoverable(40, &[found(41, 40), found(42, 40)]), Ok(2));
        assert_eq!(count_recoverable(40, &[found(41, 40), found(43, 40)]), Ok(1));
        assert_eq!(count_recoverable(40, &[found(42, 40)]), Ok(0));
    }

    #[test]
    fn records_are_kept_up_to_a_torn_record() {
        let torn = FoundRecord { readable: false, ..found(42, 40) };
        assert_eq!(count_recoverable(40, &[found(41, 40), torn, found(43, 40)]), Ok(1));
    }

    #[test]
    fn a_missing_record_that_was_synced_is_an_error() {
        assert_eq!(
            count_recoverable(40, &[found(41, 40), found(44, 43)]),
            Err(DiskError::Lost { first: 42, through: 43 })
        );
        // Record 42, the latest one that is marked as synced, is kept.
        assert_eq!(count_recoverable(40, &[found(41, 40), found(42, 41), found(44, 42)]), Ok(2));
    }

    #[test]
    fn the_synced_mark_of_a_torn_record_is_ignored() {
        let torn = FoundRecord { readable: false, ..found(44, 43) };
        assert_eq!(count_recoverable(40, &[found(41, 40), torn]), Ok(1));
    }

    #[test]
    fn all_outcomes_with_at_most_one_torn_record_are_drawn() {
        let mut random = SeededRandom::new(1);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..1000 {
            let outcomes = WriteOutcome::draw(3, &mut random);
            assert!(outcomes.iter().filter(|outcome| **outcome == WriteOutcome::Torn).count() <= 1, "{outcomes:?}");
            seen.insert(format!("{outcomes:?}"));
        }
        // Eight subsets, and four for each of the three records that may be torn.
        assert_eq!(seen.len(), 8 + 3 * 4);
    }
}
