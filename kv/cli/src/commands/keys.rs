//! The commands for keys: put, append, get, del, cas, scan, and kv, which lists keys without their values.
//!
//! Keys and values are bytes. `get` writes a value unchanged into a pipe, and escapes binary values on a terminal.

use std::borrow::Cow;
use std::cell::Cell;
use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kv_client::{
    Compare, Data, Expect, HttpError, HttpSession, Operation, OperationResult, ScanItem, ScanPage, ScanRequest,
    SessionId, Txn, WriteOptions, Written,
};
use serde_json::json;

use super::context::{CommandContext, SESSION_TTL};
use super::display::{hex, legible, readable, shown};
use super::flags::{Freshness, seconds};
use super::output::{self, table};
use super::session::hold;
use crate::error::CliError;

/// The maximum number of bytes read from standard input. It exceeds the largest value that a node accepts.
const STDIN_BYTES_MAX: u64 = 64 << 20;

#[derive(Args, Clone, Debug)]
#[group(id = "condition", multiple = false)]
struct Condition {
    /// Only if the key has this version; 0: only if it does not exist
    #[arg(long, visible_alias = "if-version", value_name = "VERSION")]
    expect_version: Option<u64>,
    /// Only if the key was last changed at this revision
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Only if the key does not exist
    #[arg(long)]
    if_absent: bool,
}

impl Condition {
    fn options(&self) -> WriteOptions {
        let expect = match (self.expect_version, self.if_revision, self.if_absent) {
            (Some(version), ..) => Expect::Version(version),
            (_, Some(revision), _) => Expect::ModRevision(revision),
            (.., true) => Expect::Version(0),
            _ => Expect::Any,
        };
        WriteOptions { expect, ..WriteOptions::default() }
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct InSession {
    /// Write in this session, which 'session open' has opened
    #[arg(long, value_name = "ID")]
    pub(super) session: Option<SessionId>,
}

#[derive(Args, Clone, Debug)]
pub struct WriteArgs {
    /// The key
    pub(crate) key: OsString,
    /// The value; '-' reads it from standard input
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: OsString,
    #[command(flatten)]
    condition: Condition,
    #[command(flatten)]
    place: InSession,
}

#[derive(Args, Clone, Debug)]
pub struct PutArgs {
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    /// Remove the key when the session ends; on the command line without --session, stay until Ctrl-C and remove it then
    #[arg(long)]
    ephemeral: bool,
    /// How long an ephemeral key outlives this process if it is killed, in seconds or with a unit; 60 by default
    #[arg(long, value_name = "TIME", value_parser = seconds(1..=86_400), requires = "ephemeral", conflicts_with = "session")]
    ttl: Option<Duration>,
}

#[derive(Args, Clone, Debug)]
pub struct GetArgs {
    /// The key
    key: OsString,
    /// How fresh the value must be
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    consistency: Freshness,
    /// Print the value in hexadecimal
    #[arg(long)]
    hex: bool,
}

#[derive(Args, Clone, Debug)]
pub struct DeleteArgs {
    /// The key; with --prefix, the prefix of the keys
    key: OsString,
    /// Remove every key with this prefix, and print how many there were
    #[arg(long, conflicts_with = "condition")]
    prefix: bool,
    #[command(flatten)]
    condition: Condition,
    #[command(flatten)]
    place: InSession,
}

#[derive(Args, Clone, Debug)]
pub struct CasArgs {
    /// The key
    key: OsString,
    /// The value that the key must have
    #[arg(allow_hyphen_values = true)]
    old: OsString,
    /// The new value
    #[arg(allow_hyphen_values = true)]
    new: OsString,
    #[command(flatten)]
    place: InSession,
}

#[derive(Args, Clone, Debug)]
pub struct ScanArgs {
    /// The prefix of the keys; all keys without it
    prefix: Option<OsString>,
    /// The first key
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// The key before which the list ends
    #[arg(long, value_name = "KEY")]
    end: Option<OsString>,
    /// The maximum number of keys to list
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,
    /// How fresh the list must be
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    consistency: Freshness,
    /// Print keys and values in hexadecimal
    #[arg(long)]
    hex: bool,
}

pub(crate) async fn put(arguments: PutArgs, context: &CommandContext) -> Result<(), CliError> {
    let PutArgs { write, ephemeral, ttl } = arguments;
    if ttl.is_some() && context.is_prompt() {
        let message = "ephemeral keys that are written at the prompt last until you leave it, so --ttl has no effect; leave it out";
        return Err(CliError::Usage(message.to_owned()));
    }
    let (key, value) = (key_of(write.key)?, value_of(write.value, context)?);
    let options = WriteOptions { ephemeral, ..write.condition.options() };
    let put = async |session: &HttpSession, timeout: Duration| {
        session.put(&key, value.clone(), WriteOptions { timeout, ..options }).await
    };
    if !ephemeral || context.is_prompt() || write.place.session.is_some() {
        return written(context, context.write(write.place.session, put).await?);
    }
    let session = context.client.open_session(ttl.unwrap_or(SESSION_TTL), context.timeout()).await?;
    let outcome = match put(&session, context.timeout()).await {
        Ok(reply) => {
            written(context, reply)?;
            hold(&session, "the key stays until Ctrl-C").await
        }
        Err(error) => Err(error.into()),
    };
    // If this fails, the session expires.
    let _ = session.close(context.timeout()).await;
    outcome
}

pub(crate) async fn append(arguments: WriteArgs, context: &CommandContext) -> Result<(), CliError> {
    let WriteArgs { key, value, condition, place } = arguments;
    let (key, suffix, options) = (key_of(key)?, value_of(value, context)?, condition.options());
    let append = async |session: &HttpSession, timeout: Duration| {
        session.append(&key, suffix.clone(), WriteOptions { timeout, ..options }).await
    };
    written(context, context.write(place.session, append).await?)
}

fn written(context: &CommandContext, reply: Written) -> Result<(), CliError> {
    context.print(&reply, || format!("version {}, revision {}", reply.version, reply.revision))
}

pub(crate) async fn get(arguments: GetArgs, context: &CommandContext) -> Result<(), CliError> {
    let key = key_of(arguments.key)?;
    let found = context.client.get(&key, context.read(arguments.consistency.into())).await?;
    let found = found.ok_or_else(|| key_not_found(&key))?;
    if context.connection.json {
        let (version, mod_revision, revision) = (found.version, found.mod_revision, found.revision);
        let (key, value) = (Data(key), Data(found.value));
        let object = json!({ "key": key, "value": value, "version": version, "mod_revision": mod_revision, "revision": revision });
        return output::line(&object.to_string());
    }
    if arguments.hex {
        return output::line(&hex(&found.value));
    }
    if output::is_terminal() {
        return output::line(&legible(&found.value));
    }
    output::write(&found.value)?;
    // When `repl` writes into a pipe, the result of the next command must begin on a new line.
    if context.is_prompt() { output::write(b"\n") } else { Ok(()) }
}

pub(crate) async fn delete(arguments: DeleteArgs, context: &CommandContext) -> Result<(), CliError> {
    let (key, options, session) = (key_of(arguments.key)?, arguments.condition.options(), arguments.place.session);
    if arguments.prefix {
        return delete_prefix(key, session, context).await;
    }
    let delete = async |session: &HttpSession, timeout: Duration| {
        session.delete(&key, WriteOptions { timeout, ..options }).await
    };
    let reply = context.write(session, delete).await?;
    if reply.deleted || context.connection.json {
        context.print(&reply, || format!("deleted, revision {}", reply.revision))?;
    }
    if reply.deleted { Ok(()) } else { Err(key_not_found(&key)) }
}

/// Removes the keys one page at a time. The removal as a whole is not atomic: a key that is created meanwhile may stay.
async fn delete_prefix(prefix: Bytes, session: Option<SessionId>, context: &CommandContext) -> Result<(), CliError> {
    // The counter is outside the closure, because the prompt calls the closure again if its session has expired.
    let deleted = Cell::new(0_u64);
    let delete_all = async |session: &HttpSession, _: Duration| -> Result<(), HttpError> {
        loop {
            let page = session.delete_prefix(&prefix, context.timeout()).await?;
            deleted.set(deleted.get() + page.deleted);
            if !page.more {
                return Ok(());
            }
        }
    };
    context.write(session, delete_all).await?;
    let deleted = deleted.get();
    context.print(&json!({ "deleted": deleted }), || match deleted {
        1 => "deleted 1 key".to_owned(),
        _ => format!("deleted {deleted} keys"),
    })
}

pub(crate) async fn cas(arguments: CasArgs, context: &CommandContext) -> Result<(), CliError> {
    let key = key_of(arguments.key)?;
    let (old, new) = (arguments.old.into_vec(), arguments.new.into_vec());
    let request = Txn::new()
        .when(Compare::value(key.clone(), old))
        .then(Operation::put(key.clone(), new))
        .otherwise(Operation::get(key.clone()));
    let swap = async |session: &HttpSession, timeout: Duration| session.txn(&request, timeout).await;
    let reply = context.write(arguments.place.session, swap).await?;
    let found = match reply.results.first() {
        Some(OperationResult::Written { version }) => {
            return written(context, Written { version: *version, revision: reply.revision });
        }
        Some(OperationResult::Got { item: Some(found) }) => format!("its value is '{}'", shown(&found.item.value)),
        _ => "there is no such key".to_owned(),
    };
    if context.connection.json {
        context.print(&reply, String::new)?;
    }
    let key = readable(&key);
    Err(CliError::Failed(format!("'{key}' was not changed: {found}")))
}

pub(crate) async fn scan(arguments: ScanArgs, context: &CommandContext) -> Result<(), CliError> {
    type Render = fn(&[u8]) -> String;
    let (full, short): (Render, Render) = if arguments.hex { (hex, hex) } else { (readable, shown) };
    let all = read(arguments, context).await?;
    if !context.connection.json && !output::is_terminal() {
        return output::write_all(all.items.iter().flat_map(|found| {
            [full(&found.key).into(), Cow::from("\t"), full(&found.item.value).into(), Cow::from("\n")]
        }));
    }
    context.print(&all, || {
        let rows = all.items.iter().map(|ScanItem { key, item }| {
            format!("{}\t{}\t{}\t{}", full(key), short(&item.value), item.version, item.mod_revision)
        });
        table(std::iter::once("key\tvalue\tversion\trevision".to_owned()).chain(rows))
    })
}

pub(crate) async fn kv(arguments: ScanArgs, context: &CommandContext) -> Result<(), CliError> {
    let text: fn(&[u8]) -> String = if arguments.hex { hex } else { readable };
    let all = read(arguments, context).await?;
    context.print(&all, || {
        let rows = all.items.iter().map(|ScanItem { key, item }| {
            let session = item.session.map_or("-".to_owned(), |session| session.to_string());
            let (key, bytes) = (text(key), item.value.len());
            format!("{key}\t{bytes}\t{}\t{}\t{}\t{session}", item.version, item.create_revision, item.mod_revision)
        });
        let rows = std::iter::once("key\tbytes\tversion\tcreated\tchanged\tsession".to_owned()).chain(rows);
        format!("{}{} keys, revision {}\n", table(rows), all.items.len(), all.revision)
    })
}

/// Reads pages until the limit is reached. Each page is consistent, but different pages may have different revisions.
async fn read(arguments: ScanArgs, context: &CommandContext) -> Result<ScanPage, CliError> {
    let bytes = |text: Option<OsString>| text.map(|text| Bytes::from(text.into_vec()));
    let request = ScanRequest {
        prefix: bytes(arguments.prefix),
        start: bytes(arguments.start),
        end: bytes(arguments.end),
        limit: Some(arguments.limit),
    };
    let mut scan = context.client.scan_all(request, context.read(arguments.consistency.into()));
    let mut items = Vec::new();
    while let Some(item) = scan.next().await? {
        items.push(item);
    }
    if scan.more() && !context.connection.json {
        eprintln!("kv-service: there are more keys; raise --limit, or give a longer prefix");
    }
    Ok(ScanPage { items, more: scan.more(), revision: scan.revision() })
}

fn key_of(key: OsString) -> Result<Bytes, CliError> {
    if key.is_empty() {
        return Err(CliError::Usage("the key is empty; use a key of at least one byte".to_owned()));
    }
    Ok(key.into_vec().into())
}

/// Returns the value, or standard input for `-`. At the prompt, standard input holds the commands, and `-` is a value.
fn value_of(value: OsString, context: &CommandContext) -> Result<Bytes, CliError> {
    if value != "-" || context.is_prompt() {
        return Ok(value.into_vec().into());
    }
    let mut bytes = Vec::new();
    let outcome = io::stdin().lock().take(STDIN_BYTES_MAX).read_to_end(&mut bytes);
    outcome.map_err(CliError::io("cannot read the value from standard input"))?;
    Ok(bytes.into())
}

fn key_not_found(key: &[u8]) -> CliError {
    CliError::Failed(format!("there is no key '{}'; list the keys with 'kv-service scan'", readable(key)))
}
