//! `lock NAME -- COMMAND`: runs a command while it holds the lock of that name.
//!
//! ```text
//!   locks/NAME/1f…  created at revision 7    ◀─ holds the lock
//!   locks/NAME/a0…  created at revision 9    ◀─ waits until 7 is gone
//!   locks/NAME/33…  created at revision 12   ◀─ waits until 7 and 9 are gone
//! ```
//!
//! Each process creates an ephemeral key, and holds the lock once all keys created earlier have been released or have
//! expired with their session. So the lock is fair, and a crash releases it.
//!
//! The lock expires with its session, and the [`guard`] ends the command before that. A request that the command has already
//! sent can still arrive later, and a virtual machine can be paused together with its clocks. So `QUORATE_LOCK_REVISION` is a
//! fencing token: it grows from holder to holder, and a resource can reject an older token.

mod descendants;
pub mod guard;
mod signals;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use futures_util::FutureExt;
use kv_client::http::WatchRequest;
use kv_client::protocol::Consistency;
use kv_client::{Change, HttpSession, ScanRequest, WatchPosition, WriteOptions};
use tokio::time::sleep;

use self::guard::Guard;
use self::signals::Signals;
use super::connection::Connection;
use super::context::CommandContext;
use super::session::Lifetime;
use crate::error::CliError;

/// A holder renews its session twice as often as other clients, because the end of the TTL is needed to stop the command.
const RENEWALS_PER_TTL: u32 = 6;

#[derive(Args, Clone, Debug)]
pub struct LockArgs {
    /// The lock's name
    name: OsString,
    #[command(flatten)]
    lifetime: Lifetime,
    #[command(flatten)]
    connection: Connection,
    /// The command, after '--'
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Waits for the lock, runs the command, and releases the lock. Returns the command's exit status, or 128 plus the
/// number of the signal that ended the command or the wait.
///
/// # Errors
/// [`CliError::Usage`] if the lock's name is empty or contains a slash, and [`CliError::Failed`] if the place in the queue is
/// lost. Other variants report a failed request or system call. Once the lock is held, the [`guard`] reports the errors.
pub async fn run(arguments: LockArgs) -> Result<ExitCode, CliError> {
    let prefix = prefix_of(&arguments.name)?;
    let context = CommandContext::new(arguments.connection)?;
    context.check_one_cluster().await?;
    let session = match context.client.open_session(arguments.lifetime.ttl, context.timeout()).await {
        Ok(session) => session,
        Err(error) => return Err(context.explain(error.into()).await),
    };
    let holding =
        context.client.following_members(hold(&arguments.name, &arguments.command, &prefix, &session, &context));
    let outcome = holding.await.map_err(|ended| match ended {
        Ended::Failed(error) => error,
        Ended::Lost(reason) => lost(&arguments.name, reason),
    });
    // Closing the session releases the lock. If the close fails, the session expires.
    let _ = session.close(context.timeout()).await;
    outcome
}

fn lost(name: &OsStr, reason: impl Display) -> CliError {
    let name = name.display();
    CliError::Failed(format!("the lock '{name}' is lost: {reason}; check how far the command got, and run it again"))
}

/// The reason why the command has no exit status.
enum Ended {
    /// This process has lost its place in the queue for the lock.
    Lost(String),
    Failed(CliError),
}

impl<E: Into<CliError>> From<E> for Ended {
    fn from(error: E) -> Ended {
        Ended::Failed(error.into())
    }
}

async fn hold(
    name: &OsStr,
    command: &[OsString],
    prefix: &Bytes,
    session: &HttpSession,
    context: &CommandContext,
) -> Result<ExitCode, Ended> {
    let mut signals = Signals::catch().map_err(CliError::io("cannot listen for signals"))?;
    let key: Bytes = [prefix, session.id().to_string().as_bytes()].concat().into();
    let revision = tokio::select! {
        biased;
        reason = session.keep() => return Err(Ended::Lost(reason.to_string())),
        signal = signals.next() => return Ok(ended_by(signal.as_raw())),
        revision = acquire(prefix, &key, session, context) => revision?,
    };
    let mut guard = Guard::spawn(name, command, revision, session).map_err(CliError::io("cannot start the command"))?;
    let renew = async || {
        sleep((session.ttl() / RENEWALS_PER_TTL).saturating_sub(session.confirmed().elapsed())).await;
        session.renew().await
    };
    let (mut renewal, mut deletion) = (pin!(renew().fuse()), pin!(wait_for_deletion(&key, revision, context).fuse()));
    loop {
        tokio::select! {
            code = guard.wait() => return Ok(code.map_err(CliError::io("cannot wait for the command"))?),
            signal = signals.next() => guard.signal(signal),
            () = &mut deletion => guard.on_lost("its key was deleted".to_owned()),
            renewed = &mut renewal => match renewed {
                Ok(()) => {
                    guard.on_renewed(session);
                    renewal.set(renew().fuse());
                }
                Err(reason) => guard.on_lost(reason.to_string()),
            },
        }
    }
}

/// Returns when the key that was created at `revision` is deleted, for example because an admin has closed its session.
async fn wait_for_deletion(key: &Bytes, revision: u64, context: &CommandContext) {
    let mut from = Some(WatchPosition::before(revision + 1));
    loop {
        if let Ok(mut watch) =
            context.client.watch(WatchRequest { prefix: key.clone(), from, timeout: context.timeout() }).await
        {
            while let Ok(change) = watch.next().await {
                if change.item.is_none() && change.key.0 == key {
                    return;
                }
            }
        }
        sleep(context.timeout()).await;
        // The history may be compacted by now, so read the key, and watch from that read on.
        match context.client.get(key, context.read(Consistency::Linearizable)).await {
            Ok(Some(found)) => from = Some(WatchPosition::before(found.revision + 1)),
            Ok(None) => return,
            Err(_) => {}
        }
    }
}

/// Creates this session's key, and waits until all keys created earlier are gone. Returns the key's creation revision.
async fn acquire(prefix: &Bytes, key: &Bytes, session: &HttpSession, context: &CommandContext) -> Result<u64, Ended> {
    let options = WriteOptions { ephemeral: true, timeout: context.timeout(), ..WriteOptions::default() };
    // The value helps a user who lists the keys.
    let holder = format!("process {}", std::process::id());
    let own = session.put(key, holder.into(), options).await?.revision;
    let request = ScanRequest { prefix: Some(prefix.clone()), ..ScanRequest::default() };
    let mut scan = context.client.scan_all(request, context.read(Consistency::Linearizable));
    let mut queue = Queue { own: key.clone(), before: BTreeSet::new() };
    // The watch starts at the revision of the first page, so that it reports a key that is deleted between two pages.
    let mut seen_at = None;
    while let Some(item) = scan.next().await? {
        seen_at = seen_at.or(Some(scan.revision()));
        if item.item.create_revision < own {
            queue.before.insert(item.key.0);
        }
    }
    if !queue.before.is_empty() {
        eprintln!("kv-service: waiting for the lock; {} before", queue.before.len());
        let from = seen_at.map(|revision| WatchPosition::before(revision + 1));
        let request = WatchRequest { prefix: prefix.clone(), from, timeout: context.timeout() };
        let mut watch = context.client.watch(request).await?;
        while !queue.before.is_empty() {
            queue.follow(&watch.next().await?)?;
        }
    }
    // A process that was paused for longer than the time to live has lost its place. So the last check before the
    // command starts is a linearizable read.
    let found = context.client.get(key, context.read(Consistency::Linearizable)).await?;
    if found.is_some_and(|found| found.mod_revision == own) { Ok(own) } else { Err(place_lost()) }
}

/// The keys that were created before this process's key.
#[derive(Debug)]
struct Queue {
    own: Bytes,
    before: BTreeSet<Bytes>,
}

impl Queue {
    /// Removes a deleted key from the queue. Fails if the deleted key is this process's own.
    fn follow(&mut self, change: &Change) -> Result<(), Ended> {
        if change.item.is_some() {
            return Ok(());
        }
        self.before.remove(&change.key.0);
        if change.key.0 == self.own { Err(place_lost()) } else { Ok(()) }
    }
}

fn place_lost() -> Ended {
    Ended::Lost("this client lost its place in the queue, so the command was not started".to_owned())
}

/// Returns `locks/NAME/`. Rejects a name with a slash, because the prefix of one lock could then cover another lock.
fn prefix_of(name: &OsStr) -> Result<Bytes, CliError> {
    if name.is_empty() || name.as_bytes().contains(&b'/') {
        return Err(CliError::Usage("a lock's name has at least one byte and no '/'; choose another".to_owned()));
    }
    Ok([&b"locks/"[..], name.as_bytes(), b"/"].concat().into())
}

fn ended_by(signal: i32) -> ExitCode {
    // The cast is exact: there are 64 signals.
    ExitCode::from(128_u8.saturating_add(signal as u8))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_process_whose_key_is_gone_has_lost_its_place() {
        let delete = |key: &'static str| Change { revision: 9, key: key.into(), item: None };
        let mut queue = Queue { own: "locks/n/b".into(), before: [Bytes::from("locks/n/a")].into() };
        assert!(queue.follow(&delete("locks/n/c")).is_ok());
        assert!(queue.follow(&delete("locks/n/a")).is_ok() && queue.before.is_empty());
        assert!(matches!(queue.follow(&delete("locks/n/b")), Err(Ended::Lost(_))));
    }

    #[test]
    fn the_name_of_a_lock_has_no_slash() {
        assert_eq!(prefix_of(OsStr::new("a")).unwrap(), "locks/a/");
        assert!(prefix_of(OsStr::new("a/b")).is_err() && prefix_of(OsStr::new("")).is_err());
    }
}
