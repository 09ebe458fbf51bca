//! Records the operations on a few keys for `simulator check`, one JSON object per line.
//!
//! ```text
//!   write of a sampled key: a unique value ──▶ cluster ──▶ read: which write it saw
//!        │                                                        │
//!        └──▶ {"client":3,"op":"put","key":…,"value":"1f3c.2a.256","call":…,"return":…,"outcome":"ok"} ◀──┘
//! ```
//!
//! A value consists of the run's number, the write's number and its size, padded with dots, which the history omits.
//!
//! The checker accepts a limited number of operations. Once the history is full, it records no new operation, and no read that
//! is still in flight, which might see an unrecorded write. So a full history is still consistent.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use runtime::time::Instant;
use serde_json::json;

use super::keys::key_name;
use super::outcome::Failure;
use super::stats::OutputFile;
use crate::commands::display::hex;
use crate::error::CliError;

/// The maximum number of operations that the checker reads.
const OPERATIONS_MAX: u64 = 1_000_000;

/// A client's operation, with values as they are stored.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action<'a> {
    Get(Option<&'a [u8]>),
    Put(&'a [u8]),
    /// Wrote `to` if the key still had the value `from`.
    Cas {
        from: Option<&'a [u8]>,
        to: &'a [u8],
    },
}

/// The start of a recorded operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    key: u64,
    client: u64,
    at: Instant,
}

pub(super) struct History {
    file: OutputFile,
    began: Instant,
    /// Distinguishes the values of this run from those of others.
    run: u32,
    key_prefix: String,
    sampled: BTreeSet<u64>,
    values: u64,
    begun: u64,
    operations_max: u64,
    written: u64,
}

impl History {
    /// Records the operations on the `sampled` keys in a file. An existing file is replaced.
    pub(super) fn create(path: &Path, key_prefix: &str, sampled: BTreeSet<u64>, run: u32) -> Result<History, CliError> {
        let (file, began, key_prefix) = (OutputFile::create(path)?, Instant::now(), key_prefix.to_owned());
        Ok(History {
            file,
            began,
            run,
            key_prefix,
            sampled,
            values: 0,
            begun: 0,
            operations_max: OPERATIONS_MAX,
            written: 0,
        })
    }

    pub(super) fn samples(&self, key: u64) -> bool {
        self.sampled.contains(&key)
    }

    /// Returns a value that no other write has, of at least this size.
    pub(super) fn unique_value(&mut self, size: usize) -> Bytes {
        self.values += 1;
        let mut value = format!("{:08x}.{:x}.", self.run, self.values).into_bytes();
        let size = size.max(value.len() + 8);
        value.extend_from_slice(size.to_string().as_bytes());
        value.resize(size, b'.');
        value.into()
    }

    /// Notes the start of an operation; `None` if it is not recorded.
    pub(super) fn call(&mut self, key: u64, client: u64) -> Option<Call> {
        if self.is_full() || !self.samples(key) {
            return None;
        }
        self.begun += 1;
        Some(Call { key, client, at: Instant::now() })
    }

    /// Records an operation that has ended, with its failure if it has one.
    pub(super) fn end(&mut self, call: Call, action: Action<'_>, failure: Option<&Failure>) {
        let is_read = matches!(action, Action::Get(_));
        if self.is_full() && is_read {
            return;
        }
        let mut line = match action {
            Action::Get(value) => json!({ "op": "get", "value": value.map(text) }),
            Action::Put(value) => json!({ "op": "put", "value": text(value) }),
            Action::Cas { from, to } => json!({ "op": "cas", "from": from.map(text), "to": text(to) }),
        };
        let outcome = match failure {
            None => "ok",
            // A read changes nothing, whatever its outcome.
            Some(Failure::Unknown) if !is_read => "unknown",
            Some(_) => "fail",
        };
        let since =
            |at: Instant| u64::try_from(at.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX);
        line["client"] = call.client.into();
        line["key"] = key_name(&self.key_prefix, call.key).into();
        line["call"] = since(call.at).into();
        line["return"] = (outcome != "unknown").then(|| since(Instant::now())).into();
        line["outcome"] = outcome.into();
        self.file.write(|out| writeln!(out, "{line}"));
        self.written += 1;
    }

    fn is_full(&self) -> bool {
        self.begun >= self.operations_max
    }

    /// Returns how many operations were recorded.
    pub(super) fn finish(self) -> Result<u64, CliError> {
        self.file.finish().map(|()| self.written)
    }
}

/// Returns a value as it appears in the history.
fn text(value: &[u8]) -> String {
    let Ok(whole) = str::from_utf8(value) else { return format!("not text: {}", hex(value)) };
    let short = whole.trim_end_matches('.');
    let is_ours =
        short.split('.').count() == 3 && short.rsplit('.').next().and_then(|it| it.parse().ok()) == Some(value.len());
    if is_ours { short } else { whole }.to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs::File;
    use std::io::BufReader;

    use linearizability::{Action as Seen, CheckResult, Limits, Model, Operation, Outcome, check, read_history};

    use super::*;

    fn recorded(record: impl FnOnce(&mut History)) -> (Vec<Operation>, CheckResult) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.jsonl");
        let mut history = History::create(&path, "bench-", [4, 7].into(), 0x1f3c).unwrap();
        record(&mut history);
        history.finish().unwrap();
        let operations = read_history(BufReader::new(File::open(&path).unwrap())).unwrap();
        let verdict = check(&operations, Model::Kv, &Limits::default());
        (operations, verdict)
    }

    impl History {
        fn record(&mut self, key: u64, client: u64, action: Action<'_>, failure: Option<&Failure>) {
            let call = self.call(key, client).unwrap();
            self.end(call, action, failure);
        }
    }

    #[test]
    fn every_kind_of_line_is_read_back_and_judged_by_the_checker() {
        let (operations, verdict) = recorded(|history| {
            let [first, second, third] = [256, 0, 64].map(|size| history.unique_value(size));
            assert_eq!(first.len(), 256);
            history.record(4, 0, Action::Put(&first), None);
            history.record(4, 1, Action::Get(Some(&first)), None);
            history.record(4, 2, Action::Cas { from: Some(&first), to: &second }, Some(&Failure::Unknown));
            history.record(4, 3, Action::Cas { from: None, to: &third }, Some(&Failure::Conflict));
            history.record(4, 1, Action::Get(Some(&second)), None);
            history.record(7, 1, Action::Get(None), None);
            history.record(7, 1, Action::Get(None), Some(&Failure::Unknown));
            assert!(history.call(5, 1).is_none(), "not sampled");
        });
        assert!(
            matches!(&operations[0].action, Seen::Put { key, value } if key == "bench-00000004" && value == "00001f3c.1.256")
        );
        let outcomes: Vec<_> = operations.iter().map(|operation| operation.outcome).collect();
        use Outcome::{Fail, Ok, Unknown};
        assert_eq!(outcomes, [Ok, Ok, Unknown, Fail, Ok, Ok, Fail]);
        assert!(operations[2].returned.is_none());
        assert_eq!(verdict, CheckResult::Linearizable);
    }

    #[test]
    fn a_read_of_a_value_that_was_never_written_is_found() {
        let verdict = |read: &[u8]| {
            let (_, verdict) = recorded(|history| {
                let value = history.unique_value(32);
                history.record(4, 0, Action::Put(&value), None);
                history.record(4, 1, Action::Get(Some(read)), None);
            });
            verdict
        };
        let written = format!("{:.<32}", "00001f3c.1.32").into_bytes();
        assert_eq!(verdict(&written), CheckResult::Linearizable);
        // Damaged copies of it: too short, too long, with something else at the end.
        let damaged = [written[..31].to_vec(), [&written[..], b"."].concat(), [&written[..31], b"x"].concat()];
        for read in damaged.into_iter().chain([b"other".to_vec(), b"\xff".to_vec()]) {
            assert!(matches!(verdict(&read), CheckResult::NotLinearizable(_)), "{read:?}");
        }
    }

    #[test]
    fn a_full_history_claims_nothing_that_it_cannot_explain() {
        let (operations, verdict) = recorded(|history| {
            history.operations_max = 3;
            let (first, second) = (history.unique_value(32), history.unique_value(32));
            history.record(4, 0, Action::Put(&first), None);
            let get = history.call(4, 1).unwrap();
            let late = history.call(4, 2).unwrap();
            assert!(history.call(4, 0).is_none(), "the write of the second value is not recorded");
            history.end(get, Action::Get(Some(&second)), None);
            history.end(late, Action::Put(b"late"), None);
        });
        assert_eq!((operations.len(), verdict), (2, CheckResult::Linearizable));
    }
}
