//! Finds the offset of a batch in an archived file. A file is indexed when it is first read, so writes pay nothing.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::ControlFlow;

use super::FileName;
use crate::wal;

/// The maximum number of indexed files. Each lagging follower and the scrub read one file at a time.
const FILES_MAX: usize = 8;

/// The indexes of the files that were read last, the most recent first.
#[derive(Default)]
pub(super) struct BatchIndexes(VecDeque<(FileName, BatchIndex)>);

impl BatchIndexes {
    /// Returns the offset at which a batch begins in `file`, or `None` if the file lacks the batch.
    pub(super) fn find(&mut self, name: FileName, file: &File, batch: u64) -> io::Result<Option<usize>> {
        let known = self.0.iter().position(|(other, _)| *other == name).and_then(|at| self.0.remove(at));
        let mut index = known.map(|(_, index)| index).unwrap_or_default();
        // The newest file grows.
        if index.last_batch() < batch {
            index.extend(file, batch)?;
        }
        let start = index.starts.binary_search_by_key(&batch, |(number, _)| *number).ok().map(|at| index.starts[at].1);
        self.0.push_front((name, index));
        self.0.truncate(FILES_MAX);
        Ok(start)
    }
}

#[derive(Default)]
struct BatchIndex {
    /// The number and the offset of each batch, ascending.
    starts: Vec<(u64, usize)>,
}

impl BatchIndex {
    fn last_batch(&self) -> u64 {
        self.starts.last().map_or(0, |(number, _)| *number)
    }

    /// Indexes further batches. The batch `written` is complete, and later batches may arrive meanwhile.
    fn extend(&mut self, mut file: &File, written: u64) -> io::Result<()> {
        // The end of the last batch is not reliable, because its header may have been read while it was written.
        let from = self.starts.last().map_or(0, |(_, start)| *start);
        file.seek(SeekFrom::Start(from as u64))?;
        wal::follow(file, from, |mark, record| {
            let last = self.last_batch();
            // A block was read while it was still padding. The next call reads it again.
            if last >= written && mark.number > last + 1 {
                return ControlFlow::Break(());
            }
            if mark.number > last {
                self.starts.push((mark.number, record.start));
            }
            ControlFlow::Continue(())
        })
    }
}
