//! `txn`: evaluates comparisons and then executes one of two lists of operations, in one atomic step.
//!
//! ```text
//!   kv-service txn --if 'stock/7 != 0' --then 'put order/1 open' --then 'del cart/1' --else 'get stock/7'
//!
//!   if    KEY = VALUE                 also !=, <, >, in the order of the bytes
//!         KEY version = NUMBER        also revision (of the last change) and created (the creation revision)
//!         KEY exists | KEY missing
//!   then  get KEY | put KEY VALUE | append KEY VALUE | del KEY
//!   else  the same, if a comparison does not hold
//! ```
//!
//! Without flags, the same lines come from standard input, each beginning with `if`, `then` or `else`. Words are
//! separated and quoted as at the prompt (see `words`).

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use kv_client::{Compare, Data, HttpSession, Operation, OperationResult, Relation, Target, Txn, TxnReply};

use super::context::CommandContext;
use super::display::readable;
use super::keys::InSession;
use super::words::words;
use crate::error::CliError;

/// The maximum number of bytes read from standard input. It exceeds the largest transaction that a node accepts.
const STDIN_BYTES_MAX: u64 = 256 << 20;

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Comparisons: 'KEY = VALUE' (also !=, <, >), 'KEY version = 3' (also revision, created), 'KEY exists', \
                        'KEY missing'.\nOperations: 'get KEY', 'put KEY VALUE', 'append KEY VALUE', 'del KEY'.\n\nExample: \
                        txn --if 'a = 1' --then 'put a 2' --else 'get a'\n\nWithout flags, lines such as 'if a = 1' and 'then \
                        put a 2' are read from standard input."
)]
pub struct TxnArgs {
    /// A comparison; all of them must hold
    #[arg(long = "if", value_name = "COMPARISON")]
    compare: Vec<OsString>,
    /// An operation if all comparisons hold
    #[arg(long, value_name = "OPERATION")]
    then: Vec<OsString>,
    /// An operation if one of them does not hold
    #[arg(long = "else", value_name = "OPERATION")]
    otherwise: Vec<OsString>,
    #[command(flatten)]
    place: InSession,
}

pub(crate) async fn txn(arguments: TxnArgs, context: &CommandContext) -> Result<(), CliError> {
    let request = if !arguments.then.is_empty() || !arguments.otherwise.is_empty() {
        from_flags(&arguments)
    } else if arguments.compare.is_empty() && !context.is_prompt() {
        let read = input::text::read(io::stdin().lock().take(STDIN_BYTES_MAX));
        from_lines(&read.map_err(CliError::text("cannot read the transaction from standard input"))?)
    } else {
        Err("there is no operation; add one, as in --then 'put a 2'".to_owned())
    };
    let request = request.map_err(CliError::Usage)?;
    let send = async |session: &HttpSession, timeout: Duration| session.txn(&request, timeout).await;
    let reply = context.write(arguments.place.session, send).await?;
    context.print(&reply, || text(&request, &reply))
}

fn from_flags(arguments: &TxnArgs) -> Result<Txn, String> {
    let parse = |texts: &[OsString]| texts.iter().map(|text| operation(&words_of(text)?)).collect::<Result<_, _>>();
    Ok(Txn {
        compare: arguments.compare.iter().map(|text| compare(&words_of(text)?)).collect::<Result<_, _>>()?,
        then: parse(&arguments.then)?,
        otherwise: parse(&arguments.otherwise)?,
    })
}

fn words_of(text: &OsString) -> Result<Vec<Vec<u8>>, String> {
    let text = str::from_utf8(text.as_bytes());
    words(text.map_err(|_| "a comparison or operation is not UTF-8; write other bytes as \\xNN".to_owned())?)
}

fn from_lines(lines: &str) -> Result<Txn, String> {
    let mut txn = Txn::new();
    for (number, line) in (1..).zip(lines.lines()) {
        let in_line = |error: String| format!("line {number}: {error}");
        let words = words(line).map_err(in_line)?;
        let Some((kind, rest)) = words.split_first() else { continue };
        match &kind[..] {
            b"if" => txn.compare.push(compare(rest).map_err(in_line)?),
            b"then" => txn.then.push(operation(rest).map_err(in_line)?),
            b"else" => txn.otherwise.push(operation(rest).map_err(in_line)?),
            other => {
                return Err(in_line(format!(
                    "'{}' is not if, then or else; begin the line with one of these words",
                    readable(other)
                )));
            }
        }
    }
    if txn.then.is_empty() && txn.otherwise.is_empty() {
        return Err("there is no operation; add a line such as 'then put a 2'".to_owned());
    }
    Ok(txn)
}

fn compare(words: &[Vec<u8>]) -> Result<Compare, String> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let wrong = || {
        let text = readable(&words.join(&b' '));
        format!("'{text}' is not a comparison; write 'KEY = VALUE', 'KEY version = 3', 'KEY exists' or 'KEY missing'")
    };
    let relation = |word: &[u8]| match word {
        b"=" => Ok(Relation::Equal),
        b"!=" => Ok(Relation::NotEqual),
        b"<" => Ok(Relation::Less),
        b">" => Ok(Relation::Greater),
        _ => Err(wrong()),
    };
    let (key, target, relation) = match words[..] {
        [key, b"exists"] => (key, Target::Version(0), Relation::NotEqual),
        [key, b"missing"] => (key, Target::Version(0), Relation::Equal),
        [key, sign, value] => (key, Target::Value(Some(data(value))), relation(sign)?),
        [key, property, sign, number] => {
            let number = str::from_utf8(number).ok().and_then(|number| number.parse().ok()).ok_or_else(wrong)?;
            let target = match property {
                b"version" => Target::Version(number),
                b"revision" => Target::ModRevision(number),
                b"created" => Target::CreateRevision(number),
                _ => return Err(wrong()),
            };
            (key, target, relation(sign)?)
        }
        _ => return Err(wrong()),
    };
    Ok(Compare { key: data(key), target, relation })
}

fn operation(words: &[Vec<u8>]) -> Result<Operation, String> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match words[..] {
        [b"get", key] => Ok(Operation::get(data(key))),
        [b"put" | b"set", key, value] => Ok(Operation::put(data(key), data(value))),
        [b"append", key, suffix] => Ok(Operation::append(data(key), data(suffix))),
        [b"del" | b"delete" | b"rm", key] => Ok(Operation::delete(data(key))),
        _ => {
            let text = readable(&words.join(&b' '));
            Err(format!(
                "'{text}' is not an operation; write 'get KEY', 'put KEY VALUE', 'append KEY VALUE' or 'del KEY'"
            ))
        }
    }
}

fn data(bytes: &[u8]) -> Data {
    bytes.to_vec().into()
}

/// Describes the reply: the branch that was executed, and a line with the result of each operation.
fn text(request: &Txn, reply: &TxnReply) -> String {
    let (branch, operations) = if reply.succeeded { ("then", &request.then) } else { ("else", &request.otherwise) };
    let mut text = format!("{branch}, revision {}\n", reply.revision);
    for (operation, result) in operations.iter().zip(&reply.results) {
        let (name, key) = match operation {
            Operation::Get { key } => ("get", key),
            Operation::Put { key, .. } | Operation::PutEphemeral { key, .. } => ("put", key),
            Operation::Append { key, .. } => ("append", key),
            Operation::Delete { key } => ("del", key),
            Operation::Scan { start, .. } => ("scan", start),
        };
        let result = match result {
            OperationResult::Got { item: Some(found) } => readable(&found.item.value),
            OperationResult::Got { item: None } | OperationResult::Deleted { deleted: false } => {
                "no such key".to_owned()
            }
            OperationResult::Written { version } => format!("version {version}"),
            OperationResult::Deleted { deleted: true } => "deleted".to_owned(),
            OperationResult::Scanned { items, .. } => format!("{} keys", items.len()),
        };
        text += &format!("{name} {}: {result}\n", readable(key));
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn lines_become_comparisons_and_operations() {
        let text = "if a = 1\nif b version > 2 # why\nif c missing\n\nthen put a 'x y'\nthen del b\nelse get a\n";
        let expected = Txn::new()
            .when(Compare::value("a", "1"))
            .when(Compare { key: "b".into(), target: Target::Version(2), relation: Relation::Greater })
            .when(Compare::absent("c"))
            .then(Operation::put("a", "x y"))
            .then(Operation::delete("b"))
            .otherwise(Operation::get("a"));
        assert_eq!(from_lines(text).unwrap(), expected);
    }

    #[test]
    fn a_wrong_line_is_refused_with_its_number_and_the_right_form() {
        for (text, expected) in [
            ("then put a 1\nif a", "line 2: 'a' is not a comparison; write 'KEY = VALUE'"),
            ("if a == 1", "'a == 1' is not a comparison"),
            ("if a version = x", "is not a comparison"),
            ("if a size = 1", "is not a comparison"),
            ("then put a", "'put a' is not an operation; write 'get KEY'"),
            ("put a 1", "'put' is not if, then or else"),
            ("if a exists", "there is no operation"),
        ] {
            let error = from_lines(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
