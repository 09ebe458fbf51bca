//! Checks that every synced batch of the log was recovered. Batches are numbered without gaps, and each batch names the
//! last batch that was synced before it.
//!
//! ```text
//!                 in files            in the write-ahead log
//!   batches    1 ··········· 40  │  41  42  43  ✗  45          45 says that 44 was synced: an error
//!                        flushed ┘               └ damage
//!                                │  41  42  43  ✗              nothing says that 44 was synced: it is cut off
//! ```
//!
//! **The assumption**: a damaged *last* batch was torn by the crash. It could also have been synced and damaged later;
//! the two cases cannot be told apart. A batch is written only after the previous batch is synced, so only the last
//! batch can be torn, and no client received a response that depends on it. A clean stop writes an empty last batch, so
//! damage to any earlier batch is detected. It also records the log's end in [`last-run`](crate::last_run), so a
//! write-ahead log that is cut short afterwards is detected too. After a crash, [`last-synced`](crate::last_synced) may
//! prove that the last batches were synced; the assumption applies only to later batches.
//!
//! Without the [`sync`](crate::StoreOptions::sync) option a power failure may remove any number of batches at the end.

use crate::wal::WalScan;

/// The batches found in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchSequence {
    /// The last batch that is in table files.
    pub(crate) flushed: u64,
    /// The last batch that replay yields.
    pub(crate) recovered: u64,
    /// The batches whose marks are readable in the write-ahead log.
    pub(crate) wal: WalScan,
}

/// Synced batches that are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MissingBatches {
    pub(crate) first: u64,
    pub(crate) through: u64,
}

impl BatchSequence {
    /// Returns how many torn batches are discarded, or which synced batches are missing.
    pub(crate) fn check(&self) -> Result<u64, MissingBatches> {
        let synced = self.wal.synced.max(self.flushed);
        if self.recovered < synced {
            return Err(MissingBatches { first: self.recovered + 1, through: synced });
        }
        // Replay may also skip a hole: a block of zeros reads as padding.
        let mut expected = self.flushed + 1;
        for number in self.wal.numbers.iter().filter(|number| **number > self.flushed) {
            if *number != expected {
                break;
            }
            expected += 1;
        }
        if expected <= self.recovered {
            return Err(MissingBatches { first: expected, through: self.recovered });
        }
        let last_seen = self.wal.numbers.last().copied().unwrap_or(0);
        Ok(last_seen.saturating_sub(self.recovered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCHES: u64 = 5;

    /// Returns all combinations of readable, flushed and replayed batches among five. Each batch says that the previous
    /// batch was synced.
    fn every_sequence() -> impl Iterator<Item = BatchSequence> {
        (0..1_u64 << BATCHES).flat_map(|legible| {
            (0..=BATCHES).flat_map(move |flushed| {
                (flushed..=BATCHES).map(move |recovered| {
                    let numbers: Vec<u64> = (1..=BATCHES).filter(|number| legible & (1 << (number - 1)) != 0).collect();
                    let synced = numbers.last().map_or(0, |last| last - 1);
                    BatchSequence { flushed, recovered, wal: WalScan { numbers, synced } }
                })
            })
        })
    }

    #[test]
    fn an_accepted_sequence_has_every_synced_batch_and_no_hole() {
        let mut accepted = 0;
        for sequence in every_sequence().filter(|sequence| sequence.check().is_ok()) {
            accepted += 1;
            assert!(sequence.recovered >= sequence.wal.synced, "{sequence:?}");
            for number in sequence.flushed + 1..=sequence.recovered {
                assert!(sequence.wal.numbers.contains(&number), "{sequence:?} lacks {number}");
            }
        }
        assert!(accepted > 0);
    }

    #[test]
    fn a_rejected_sequence_lacks_a_synced_batch() {
        for sequence in every_sequence() {
            let Err(missing) = sequence.check() else { continue };
            assert!(missing.first <= missing.through, "{sequence:?}: {missing:?}");
            assert!(missing.first > sequence.flushed, "{sequence:?}: {missing:?}");
            let there = missing.first <= sequence.recovered && sequence.wal.numbers.contains(&missing.first);
            assert!(!there, "{sequence:?}: {missing:?}");
        }
    }

    #[test]
    fn nothing_is_cut_off_from_an_undamaged_sequence() {
        for flushed in 0..=BATCHES {
            let wal = WalScan { numbers: (1..=BATCHES).collect(), synced: BATCHES - 1 };
            assert_eq!(BatchSequence { flushed, recovered: BATCHES, wal }.check(), Ok(0));
        }
    }

    #[test]
    fn only_the_last_batch_may_be_torn() {
        let wal = |legible: &[u64]| WalScan { numbers: legible.to_vec(), synced: legible.last().unwrap_or(&1) - 1 };
        let sequence = |recovered, legible: &[u64]| BatchSequence { flushed: 1, recovered, wal: wal(legible) };
        assert_eq!(sequence(4, &[2, 3, 4, 5]).check(), Ok(1), "the mark of the torn batch is legible");
        assert_eq!(sequence(4, &[2, 3, 4]).check(), Ok(0), "it is not");
        assert_eq!(sequence(3, &[2, 3, 4, 5]).check(), Err(MissingBatches { first: 4, through: 4 }));
        assert_eq!(sequence(3, &[2, 3, 5]).check(), Err(MissingBatches { first: 4, through: 4 }));
        assert_eq!(
            sequence(5, &[2, 4, 5]).check(),
            Err(MissingBatches { first: 3, through: 5 }),
            "replay stepped over 3"
        );
        assert_eq!(sequence(5, &[3, 4, 5]).check(), Err(MissingBatches { first: 2, through: 5 }), "a file is missing");
    }

    #[test]
    fn without_sync_any_number_of_batches_at_the_end_may_be_torn() {
        let wal = WalScan { numbers: vec![2, 5], synced: 1 };
        assert_eq!(BatchSequence { flushed: 1, recovered: 2, wal }.check(), Ok(3));
    }
}
