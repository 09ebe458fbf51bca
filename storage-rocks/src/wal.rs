//! Reads RocksDB's write-ahead log: the [`BatchMark`]s, and the large records of the [archive](crate::archive).
//!
//! RocksDB's replay stops at the first damage and ignores what follows. If a readable batch 8 follows, it proves that
//! the missing batch 7 was synced.
//!
//! ```text
//!   file     blocks of 32 KiB, each beginning with a header
//!   block    crc u32 · length u16 · type u8 · bytes    crc · length · type · bytes    …
//!   type     1 a whole record · 2, 3, 4 the first, a middle, the last part of one
//!   record   sequence u64 · count u32 · tag u8 · key · value · …       tag 1: put into the default column family
//!
//!   replayed: 41 42 43 │ ✗ 45       up to the last replayed batch all headers are intact and can be followed;
//!             followed │ searched   after it a mark may begin at any byte
//! ```
//!
//! The format is defined in RocksDB's `db/log_format.h` and `db/write_batch.cc`. A mark has its own checksum. A client
//! could store bytes that look like a mark. That matters only within a torn batch, and then the node refuses to start,
//! which is safer than overlooking a synced batch.

use std::fs;
use std::io::{self, Read};
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use consensus_api::codec;

use crate::error::StorageError;
use crate::record::{BATCH_KEY, BatchMark};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// An upper bound on the size of the mark and everything before it in a record.
const HEAD_BYTES_MAX: usize = 256;
const BATCH_HEADER_BYTES: usize = 12;
const TAG_PUT: u8 = 1;

/// The batches whose marks are readable in a write-ahead log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalScan {
    /// The batch numbers, ascending and unique.
    pub(crate) numbers: Vec<u64>,
    /// The last batch that one of the marks says was synced.
    pub(crate) synced: u64,
}

impl WalScan {
    fn add(&mut self, mark: BatchMark) {
        self.numbers.push(mark.number);
        self.synced = self.synced.max(mark.synced);
    }
}

/// Reads all write-ahead log files in `directory`. `recovered` is the last batch that replay yielded.
pub(crate) fn scan(directory: &Path, recovered: u64) -> io::Result<WalScan> {
    let mut wal = WalScan::default();
    let files = files(directory)?;
    // The file and the offset after the last replayed batch.
    let mut intact_end = (0, 0);
    for (number, file) in files.iter().enumerate() {
        for (mark, end) in read_marks(fs::File::open(file)?, recovered)? {
            wal.add(mark);
            intact_end = (number, end);
        }
    }
    for (number, file) in files.iter().enumerate().skip(intact_end.0) {
        let from = if number == intact_end.0 { intact_end.1 } else { 0 };
        find_marks(&payload(&fs::read(file)?, from), &mut wal);
    }
    // A number may occur twice: a torn batch was cut off, its file is not deleted yet, and the next batch took its
    // number.
    wal.numbers.sort_unstable();
    wal.numbers.dedup();
    Ok(wal)
}

/// Lists the write-ahead log's files, oldest first. They are sorted by number, because as text `1000000.log` comes
/// before `999999.log`.
pub(crate) fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(numbered_files(directory)?.into_iter().map(|(_, path)| path).collect())
}

/// Works like [`files`], and also returns the number of each file.
pub(crate) fn numbered_files(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files: Vec<(u64, PathBuf)> = Vec::new();
    for item in fs::read_dir(directory)? {
        let path = item?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")?.parse().ok());
        files.extend(number.map(|number| (number, path)));
    }
    files.sort_unstable();
    Ok(files)
}

/// Returns the number and the path of the file that has received the last batch.
pub(crate) fn newest(directory: &Path) -> Result<(u64, PathBuf), StorageError> {
    let has_content = |path: &Path| fs::metadata(path).map_or(true, |file| file.len() > 0);
    let all = numbered_files(directory).map_err(StorageError::io("list", directory))?;
    all.into_iter().rfind(|(_, path)| has_content(path)).ok_or_else(|| lost(directory))
}

/// Returns whether a file in `directory` begins with a record. A file that was emptied while it was open begins with
/// zeros after the next write.
pub(crate) fn has_record(directory: &Path) -> io::Result<bool> {
    for path in files(directory)? {
        let mut header = Vec::new();
        match fs::File::open(path) {
            Ok(file) => file.take(HEADER_BYTES as u64).read_to_end(&mut header)?,
            // RocksDB has flushed the file's batches meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if header.iter().any(|byte| *byte != 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the error for a database in `directory` whose write-ahead log was removed or emptied.
pub(crate) fn lost(directory: &Path) -> StorageError {
    StorageError::IncompleteFile { path: directory.to_owned(), what: "has lost its write-ahead log".into() }
}

/// Reads the marks of a file up to batch `last`, each with the end of its record.
fn read_marks(file: impl Read, last: u64) -> io::Result<Vec<(BatchMark, usize)>> {
    let mut marks = Vec::new();
    follow(file, 0, |mark, record| {
        if mark.number <= last {
            marks.push((mark, record.end));
        }
        if mark.number < last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(marks)
}

/// Follows the headers of a file, and visits the mark and the offsets of each record until `visit` breaks. `file` must
/// be at the offset `from`, which is zero or the end of a record.
pub(crate) fn follow(
    mut file: impl Read,
    from: usize,
    mut visit: impl FnMut(BatchMark, Range<usize>) -> ControlFlow<()>,
) -> io::Result<()> {
    let mut head: Vec<u8> = Vec::with_capacity(HEAD_BYTES_MAX);
    let mut block: Vec<u8> = Vec::with_capacity(BLOCK_BYTES);
    let (mut offset, mut start) = (from, from);
    loop {
        let wanted = BLOCK_BYTES - offset % BLOCK_BYTES;
        block.clear();
        file.by_ref().take(wanted as u64).read_to_end(&mut block)?;
        let mut at = 0;
        while let Some(header) = block.get(at..at + HEADER_BYTES) {
            let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
            let kind = header[6];
            let Some(part) = block.get(at + HEADER_BYTES..at + HEADER_BYTES + length) else { break };
            if kind == 1 || kind == 2 {
                head.clear();
                start = offset + at;
            }
            at += HEADER_BYTES + length;
            let capacity = HEAD_BYTES_MAX - head.len();
            head.extend_from_slice(&part[..part.len().min(capacity)]);
            if (kind == 1 || kind == 4)
                && let Some(mark) = head.get(BATCH_HEADER_BYTES..).and_then(parse_mark)
                && visit(mark, start..offset + at).is_break()
            {
                return Ok(());
            }
        }
        if block.len() < wanted {
            return Ok(());
        }
        offset += wanted;
    }
}

/// Returns the file's offset of the byte at `offset` within the record that begins at `start`.
fn position(start: usize, offset: usize) -> usize {
    // A record fills each block but its last, so each further block has exactly one header before the record's bytes.
    let (before, per_block) = (start % BLOCK_BYTES + offset, BLOCK_BYTES - HEADER_BYTES);
    (start / BLOCK_BYTES + before / per_block) * BLOCK_BYTES + HEADER_BYTES + before % per_block
}

/// Returns where a record begins if the previous record ends at `end`. RocksDB skips a block's rest if no header fits.
fn start_after(end: usize) -> usize {
    if BLOCK_BYTES - end % BLOCK_BYTES < HEADER_BYTES { end.next_multiple_of(BLOCK_BYTES) } else { end }
}

/// Returns the end of a batch of `batch_bytes` that follows the record which ends at `previous_end`.
pub(crate) fn record_end(previous_end: usize, batch_bytes: usize) -> usize {
    position(start_after(previous_end), batch_bytes - 1) + 1
}

/// Returns the number of the batch of `batch_bytes` that follows the record which ends at `previous_end`, or `None` if
/// the file has no batch there.
pub(crate) fn batch_at(file: &fs::File, previous_end: usize, batch_bytes: usize) -> io::Result<Option<u64>> {
    match read_part(file, start_after(previous_end), 0, batch_bytes.min(HEAD_BYTES_MAX)) {
        Ok(head) => Ok(head.get(BATCH_HEADER_BYTES..).and_then(parse_mark).map(|mark| mark.number)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads `length` bytes at `offset` within the record that begins at the file's offset `start`. Checks no checksum.
pub(crate) fn read_part(file: &fs::File, start: usize, offset: usize, length: usize) -> io::Result<Vec<u8>> {
    let (first, last) = (position(start, offset), position(start, offset + length.saturating_sub(1)));
    let mut bytes = vec![0_u8; last + 1 - first];
    file.read_exact_at(&mut bytes, first as u64)?;
    let in_first_block = BLOCK_BYTES - first % BLOCK_BYTES;
    let mut kept = in_first_block;
    for block in (in_first_block..bytes.len()).step_by(BLOCK_BYTES) {
        let part = block + HEADER_BYTES..bytes.len().min(block + BLOCK_BYTES);
        bytes.copy_within(part.clone(), kept);
        kept += part.len();
    }
    bytes.truncate(length);
    Ok(bytes)
}

/// Returns the bytes of a file from offset `from`, without the header that begins each block, so that a mark that spans
/// two blocks is contiguous.
fn payload(file: &[u8], from: usize) -> Vec<u8> {
    let blocks = file.chunks(BLOCK_BYTES).enumerate();
    let parts = blocks.filter_map(|(number, block)| {
        let start = from.saturating_sub(number * BLOCK_BYTES).max(HEADER_BYTES);
        block.get(start..)
    });
    parts.collect::<Vec<_>>().concat()
}

/// Finds every mark in `bytes`.
fn find_marks(bytes: &[u8], wal: &mut WalScan) {
    for at in 0..bytes.len() {
        if bytes[at] == TAG_PUT
            && let Some(mark) = parse_mark(&bytes[at..])
        {
            wal.add(mark);
        }
    }
}

/// Returns the mark if `bytes` begins with a put of a mark.
fn parse_mark(bytes: &[u8]) -> Option<BatchMark> {
    let (tag, rest) = bytes.split_first()?;
    let (key, rest) = split_sized(rest)?;
    if *tag != TAG_PUT || key != BATCH_KEY {
        return None;
    }
    let (value, _) = split_sized(rest)?;
    codec::decode(value).ok()
}

/// Splits off a length-prefixed byte string. The length is a varint; neither the key nor the mark needs a third byte.
fn split_sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (low, rest) = bytes.split_first()?;
    if low & 0x80 == 0 {
        return rest.split_at_checked(usize::from(*low));
    }
    let (high, rest) = rest.split_first()?;
    rest.split_at_checked(usize::from(low & 0x7f) | usize::from(*high) << 7)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use consensus_api::LogIndex;

    use super::*;

    /// Builds a record as RocksDB writes it: a batch's header, its mark, then `filler` bytes.
    fn record(number: u64, filler: usize) -> Vec<u8> {
        let mark = BatchMark { number, synced: number - 1, commit: LogIndex(1_000_000) };
        let value = codec::encode(&mark).unwrap();
        let mut bytes = vec![0; BATCH_HEADER_BYTES];
        bytes.extend([TAG_PUT, 5]);
        bytes.extend(BATCH_KEY);
        bytes.push(u8::try_from(value.len()).unwrap());
        bytes.extend(value);
        bytes.resize(bytes.len() + filler, 1);
        bytes
    }

    /// Appends a record to a file, split at block boundaries. Returns its end.
    fn append(file: &mut Vec<u8>, record: &[u8]) -> usize {
        let mut rest = record;
        let mut first = true;
        while first || !rest.is_empty() {
            let left = BLOCK_BYTES - file.len() % BLOCK_BYTES;
            if left < HEADER_BYTES {
                file.resize(file.len() + left, 0);
                continue;
            }
            let (part, after) = rest.split_at(rest.len().min(left - HEADER_BYTES));
            let kind = match (first, after.is_empty()) {
                (true, true) => 1,
                (true, false) => 2,
                (false, false) => 3,
                (false, true) => 4,
            };
            file.extend([0; 4]);
            file.extend(u16::try_from(part.len()).unwrap().to_le_bytes());
            file.push(kind);
            file.extend(part);
            (rest, first) = (after, false);
        }
        file.len()
    }

    fn numbers(marks: &[(BatchMark, usize)]) -> Vec<u64> {
        marks.iter().map(|(mark, _)| mark.number).collect()
    }

    #[test]
    fn records_across_blocks_are_read() {
        for filler in [0, 100, BLOCK_BYTES - 80, BLOCK_BYTES, 3 * BLOCK_BYTES] {
            let mut file = Vec::new();
            let ends: Vec<usize> = (1..=9).map(|number| append(&mut file, &record(number, filler))).collect();
            let marks = read_marks(&file[..], 7).unwrap();
            assert_eq!(numbers(&marks), [1, 2, 3, 4, 5, 6, 7], "filler {filler}");
            assert_eq!(marks[6].1, ends[6]);
        }
    }

    #[test]
    fn a_part_of_a_record_is_read_wherever_the_record_begins() {
        let mut second = record(2, 0);
        second.extend((0..3 * BLOCK_BYTES).map(|at| (at % 251) as u8));
        let file = tempfile::tempfile().unwrap();
        for left in 0..2 * HEADER_BYTES {
            let mut bytes = Vec::new();
            let from = append(&mut bytes, &vec![9; BLOCK_BYTES - HEADER_BYTES - left]);
            append(&mut bytes, &second);
            file.write_all_at(&bytes, 0).unwrap();
            let mut records = Vec::new();
            let visit = |_: BatchMark, record: Range<usize>| {
                records.push(record);
                ControlFlow::Continue(())
            };
            follow(&bytes[from..], from, visit).unwrap();
            assert_eq!((records.len(), records[0].end), (1, bytes.len()));
            for (offset, length) in [(0, second.len()), (3, 1), (1, BLOCK_BYTES - HEADER_BYTES), (40_000, 40_000)] {
                let part = read_part(&file, records[0].start, offset, length).unwrap();
                assert!(part == second[offset..offset + length], "{left} bytes left, {length} bytes at {offset}");
            }
        }
    }

    #[test]
    fn files_are_read_in_the_order_of_their_numbers() {
        let directory = tempfile::TempDir::new().unwrap();
        for name in ["1000000.log", "999999.log", "000007.log", "10000000.log", "000008.sst", "LOG"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        let names: Vec<_> =
            files(directory.path()).unwrap().iter().map(|path| path.file_name().unwrap().to_owned()).collect();
        assert_eq!(names, ["000007.log", "999999.log", "1000000.log", "10000000.log"]);
    }

    #[test]
    fn a_mark_across_two_blocks_is_found() {
        for before in BLOCK_BYTES - 200..BLOCK_BYTES {
            let mut file = Vec::new();
            append(&mut file, &vec![9; before - HEADER_BYTES]);
            append(&mut file, &record(5, 300));
            let mut wal = WalScan::default();
            find_marks(&payload(&file, 10), &mut wal);
            assert_eq!(wal, WalScan { numbers: vec![5], synced: 4 }, "{before} bytes before it");
        }
    }
}
