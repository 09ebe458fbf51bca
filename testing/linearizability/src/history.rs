//! Reads and writes histories: one JSON object per line.
//!
//! ```text
//!   {"client":3,"op":"put","key":"k","value":"v","call":100,"return":250,"outcome":"ok"}
//!   {"client":4,"op":"get","key":"k","value":null,"call":120,"return":240,"outcome":"ok"}         null: absent
//!   {"client":3,"op":"cas","key":"k","from":"v","to":"w","call":300,"return":null,"outcome":"unknown"}
//!   {"client":5,"op":"cas","key":"k","value":"x","from":"v","to":"w","call":310,"return":400,"outcome":"fail"}
//! ```
//!
//! `call` and `return` are whole nanoseconds. The `value` of a failed cas is the value that it found; null means that
//! it returned no value. Blank lines are skipped. Any other line is an error, reported with its number.

use std::io::{self, BufRead, Read, Write};

use serde::{Deserialize, Deserializer, Serialize};

use super::{Action, Model, Operation, Outcome};

/// The maximum number of operations that [`read_history`] accepts.
pub const OPERATIONS_MAX: usize = 1_000_000;
/// The maximum line length in bytes. It fits two values at the service's limit with every byte escaped.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// An error in reading a history. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// A line is not a valid operation of the model, or is longer than 16 MiB.
    #[error("{line}: {problem}")]
    Line {
        /// The number of the line.
        line: usize,
        /// What is wrong with the line.
        problem: String,
    },
    /// The history has more than [`OPERATIONS_MAX`] operations.
    #[error("{line}: a history has at most {OPERATIONS_MAX} operations; check each key by itself")]
    TooMany {
        /// The number of the first line beyond the limit.
        line: usize,
    },
    /// The input cannot be read.
    #[error("{line}: cannot be read: {error}")]
    Read {
        /// The number of the line that was being read.
        line: usize,
        /// The reader's error.
        error: io::Error,
    },
}

/// Reads a history with one JSON object per line, as [`write_history`] writes it. Blank lines are skipped.
///
/// # Errors
/// A [`HistoryError`] if the input cannot be read, a line is invalid, or there are more than [`OPERATIONS_MAX`]
/// operations.
pub fn read_history(input: impl BufRead) -> Result<Vec<Operation>, HistoryError> {
    read_history_for(Model::Kv, input)
}

/// Works like [`read_history`], but accepts only the operations of `model`.
///
/// # Errors
/// The errors of [`read_history`], and [`HistoryError::Line`] for an operation that the model does not have.
pub fn read_history_for(model: Model, mut input: impl BufRead) -> Result<Vec<Operation>, HistoryError> {
    let mut history = Vec::new();
    let mut bytes = Vec::new();
    for line in 1.. {
        bytes.clear();
        let read = input.by_ref().take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut bytes);
        if read.map_err(|error| HistoryError::Read { line, error })? == 0 {
            break;
        }
        if bytes.iter().all(u8::is_ascii_whitespace) {
            continue;
        }
        if history.len() == OPERATIONS_MAX {
            return Err(HistoryError::TooMany { line });
        }
        history.push(parse(model, &bytes).map_err(|problem| HistoryError::Line { line, problem })?);
    }
    Ok(history)
}

/// Writes a history with one JSON object per line, which [`read_history`] can read, and flushes `output`.
///
/// # Errors
/// Fails if `output` cannot be written.
pub fn write_history(mut output: impl Write, history: &[Operation]) -> io::Result<()> {
    for operation in history {
        serde_json::to_writer(&mut output, &Line::of(operation))?;
        output.write_all(b"\n")?;
    }
    output.flush()
}

fn parse(model: Model, bytes: &[u8]) -> Result<Operation, String> {
    if bytes.len() as u64 > LINE_BYTES_MAX {
        return Err(format!("the line is longer than {LINE_BYTES_MAX} bytes"));
    }
    let line: Line = serde_json::from_slice(bytes).map_err(|error| {
        format!("{error}; expected an object such as {{\"client\":1,\"op\":\"get\",\"key\":\"k\",\"value\":\"v\",\"call\":10,\"return\":20,\"outcome\":\"ok\"}}")
    })?;
    let operation = line.operation()?;
    if model.has(&operation.action) {
        return Ok(operation);
    }
    Err(format!(
        "a register has no {}, only get, put and cas; check the history with --model kv",
        format!("{:?}", Line::of(&operation).op).to_lowercase()
    ))
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Get,
    Put,
    Append,
    Delete,
    Cas,
}

/// An operation in the file. The outer option of `value` and `from` is `None` if the field is missing.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    client: u64,
    op: Op,
    key: String,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    value: Option<Option<String>>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    from: Option<Option<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    call: u64,
    // Require the field. By default serde would read a missing field as null.
    #[serde(rename = "return", deserialize_with = "Option::deserialize")]
    returned: Option<u64>,
    outcome: Outcome,
}

fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

impl Line {
    fn of(operation: &Operation) -> Line {
        let (op, value, from, to) = match operation.action.clone() {
            Action::Get { value, .. } => (Op::Get, Some(value), None, None),
            Action::Put { value, .. } => (Op::Put, Some(Some(value)), None, None),
            Action::Append { value, .. } => (Op::Append, Some(Some(value)), None, None),
            Action::Delete { .. } => (Op::Delete, None, None, None),
            Action::Cas { from, to, .. } => (Op::Cas, None, Some(from), Some(to)),
            Action::CasRefused { from, to, found, .. } => (Op::Cas, Some(Some(found)), Some(from), Some(to)),
        };
        let Operation { client, call, returned, outcome, .. } = *operation;
        Line { client, op, key: operation.action.key().to_owned(), value, from, to, call, returned, outcome }
    }

    fn operation(self) -> Result<Operation, String> {
        let Line { client, op, key, value, from, to, call, returned, outcome } = self;
        if let Some(returned) = returned.filter(|returned| *returned < call) {
            return Err(format!("\"return\" is {returned}, before \"call\" at {call}"));
        }
        // Null is allowed in fields that the operation does not use.
        let was_read = value.is_some() || outcome != Outcome::Ok;
        let action = match (op, value.flatten(), from, to) {
            (Op::Get, value, None | Some(None), None) if was_read => Action::Get { key, value },
            (Op::Put, Some(value), None | Some(None), None) => Action::Put { key, value },
            (Op::Append, Some(value), None | Some(None), None) => Action::Append { key, value },
            (Op::Delete, None, None | Some(None), None) => Action::Delete { key },
            (Op::Cas, None, Some(from), Some(to)) => Action::Cas { key, from, to },
            (Op::Cas, Some(found), Some(from), Some(to)) if outcome == Outcome::Fail => {
                Action::CasRefused { key, from, to, found }
            }
            (Op::Get, ..) => {
                return Err("a get has a \"value\" (null if the key is absent), and nothing else".to_owned());
            }
            (Op::Put | Op::Append, ..) => return Err("a put or append has a \"value\", and nothing else".to_owned()),
            (Op::Delete, ..) => return Err("a delete has neither \"value\" nor \"from\" nor \"to\"".to_owned()),
            (Op::Cas, ..) => {
                return Err("a cas has \"from\" and \"to\", and a \"value\" only if it failed".to_owned());
            }
        };
        Ok(Operation { client, action, call, returned, outcome })
    }
}
