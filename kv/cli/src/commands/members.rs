//! `members`: lists the members of the cluster, or changes them.
//!
//! A change runs in a loop that reads the members, requests the next step towards the goal (see `steps`), and waits.
//! The steps are idempotent and follow from the current members, so an interrupted command continues when it is run
//! again.

mod steps;

use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use kv_client::protocol::{ErrorCode, MemberReply, MemberRequest, MembersReply};
use kv_client::{HttpError, Removal};

use super::context::CommandContext;
use super::flags::seconds;
use super::output::{BAD, GOOD, PLAIN, paint, table};
use crate::error::CliError;
use steps::{MemberCommand, Next, Request, Step, Waits};

/// The interval at which a change polls the members.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a step's request, unless `--timeout-ms` is longer or the deadline of the change is sooner. It leaves
/// time for a second node to respond after the first node has timed out.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(20);
/// How often the reason for waiting is printed again if standard error is not a terminal.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug)]
pub struct MembersArgs {
    #[command(subcommand)]
    change: Option<MemberCommand>,
    /// How long the whole change may take, in seconds or with a unit
    #[arg(long, global = true, value_name = "TIME", default_value = "600", value_parser = seconds(1..=86_400))]
    timeout: Duration,
    /// Remove, replace or demote a working voter even if another voter is down; the new voters still need a quorum
    #[arg(long, global = true)]
    force: bool,
}

impl MembersArgs {
    pub(crate) fn changes(&self) -> bool {
        self.change.is_some()
    }
}

pub(crate) async fn run(arguments: MembersArgs, context: &CommandContext) -> Result<(), CliError> {
    if let Some(change) = arguments.change {
        change.check()?;
        return apply(&change, arguments.force, arguments.timeout, context).await;
    }
    let mut members = context.client.members(context.timeout()).await?;
    // Only the leader reports its own progress. Without it, another node has responded in the leader's place.
    let is_absent = |id: &mut u64| members.members.iter().any(|member| member.id == *id && member.behind.is_none());
    let absent_leader = members.leader_id.take_if(is_absent);
    context.print(&members, || {
        let has_priorities = members.members.iter().any(|member| member.priority > 0);
        let row = |member: &MemberReply| {
            let is_leader = members.leader_id == Some(member.id);
            let behind = match member.behind {
                // The responding node is connected to every member that runs, and knows its HTTP address.
                _ if member.http.is_none() => paint(BAD, "unreachable"),
                _ if absent_leader == Some(member.id) => paint(BAD, "unreachable"),
                None => "-".to_owned(),
                Some(behind) => paint(if steps::has_caught_up(behind) { PLAIN } else { BAD }, behind),
            };
            let role = if is_leader { paint(GOOD, "leader") } else { role(member).to_owned() };
            let http = member.http.as_deref().unwrap_or("-");
            let priority = if has_priorities { format!("\t{}", member.priority) } else { String::new() };
            format!("{}\t{http}\t{}\t{role}\t{behind}{priority}", member.id, member.address)
        };
        let header = format!("node\thttp\tpeer\trole\tbehind{}", if has_priorities { "\tpriority" } else { "" });
        table(std::iter::once(header).chain(members.members.iter().map(row)))
    })
}

fn role(member: &MemberReply) -> &'static str {
    match (member.voter, member.outgoing) {
        (true, _) => "voter",
        (false, true) => "leaving",
        (false, false) => "learner",
    }
}

/// Requests one step after another until the change is complete, or until `allowed` has passed.
async fn apply(
    change: &MemberCommand,
    force: bool,
    allowed: Duration,
    context: &CommandContext,
) -> Result<(), CliError> {
    let deadline = Instant::now() + allowed;
    let mut progress = Progress::new();
    let mut members = context.client.members(context.timeout()).await?;
    change.check_known(&members, force)?;
    // This holds the last finished step, and the membership version after that step if it is known.
    let mut done: Option<(Step, Option<u64>)> = None;
    let mut trouble = None;
    loop {
        let next = match trouble.take() {
            Some(trouble) => Next::Wait(trouble),
            None => change.next(&members)?,
        };
        let waits = match next {
            Next::Done => break,
            Next::Wait(waits) => waits,
            Next::Request(step) => match &done {
                // The same step is needed again: the responding node lags, or another client has undone the step.
                Some((last, version)) if last.request == step.request => match version {
                    Some(version) if members.version > *version => return Err(undone(last, *version, members.version)),
                    _ => Waits::Change,
                },
                _ => {
                    if let Some(id) = step.removes_voter.filter(|id| members.leader_id == Some(*id)) {
                        progress.print('!', &format!("node {id} is the leader; it transfers leadership first"));
                    }
                    let left = deadline.saturating_duration_since(Instant::now());
                    let timeout = left.clamp(POLL_INTERVAL, context.timeout().max(REQUEST_TIMEOUT_MIN));
                    match request(&step.request, force, context, timeout).await {
                        Ok((version, now)) => {
                            members = now;
                            // The last step is printed as the result.
                            if change.next(&members).is_ok_and(|next| next != Next::Done) {
                                progress.print('✓', &step.outcome);
                            }
                            done = Some((step, version));
                            continue;
                        }
                        Err(error) => Waits::after(error)?,
                    }
                }
            },
        };
        progress.waits(&waits);
        if Instant::now() >= deadline {
            return Err(CliError::Failed(format!(
                "not done within {} s: {waits}; run the same command again, it continues from there",
                allowed.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match context.client.members(context.timeout()).await {
            Ok(now) => members = now,
            Err(error) => trouble = Some(Waits::after(error)?),
        }
    }
    drop(progress);
    context.print(&members, || format!("{}; {}", change.result(done.is_some()), summary(&members)))
}

/// Sends a step's request. Returns the membership version after the step, if it is known, and then reads the members
/// again. That read prefers the leader, because only the leader knows when a removed node may stop.
async fn request(
    request: &Request,
    force: bool,
    context: &CommandContext,
    timeout: Duration,
) -> Result<(Option<u64>, MembersReply), HttpError> {
    let version = match request {
        Request::Add(request) => {
            let request = MemberRequest { force, ..request.clone() };
            Some(context.client.add_member(&request, timeout).await?.members.version)
        }
        Request::Remove(id) => match remove(*id, force, context, timeout).await? {
            Removal::Done(members) => Some(members.version),
            Removal::NoMember => None,
        },
    };
    Ok((version, context.client.members(timeout).await?))
}

async fn remove(id: u64, force: bool, context: &CommandContext, timeout: Duration) -> Result<Removal, HttpError> {
    let client = &context.client;
    if force { client.force_remove_member(id, timeout).await } else { client.remove_member(id, timeout).await }
}

fn undone(step: &Step, done: u64, now: u64) -> CliError {
    CliError::Failed(format!(
        "another client changed the members meanwhile: '{}' was reached at version {done} and undone by version {now}; \
         check 'members', and run the same command again if you still want it",
        step.outcome
    ))
}

/// Describes the membership version, the voters and the learners in one line.
fn summary(reply: &MembersReply) -> String {
    let ids = |wanted: &str| {
        let ids = reply.members.iter().filter(|member| role(member) == wanted).map(|member| member.id.to_string());
        ids.collect::<Vec<_>>().join(" ")
    };
    let learners = ids("learner");
    let learners = if learners.is_empty() { learners } else { format!(", learners {learners}") };
    format!("version {}: voters {}{learners}", reply.version, ids("voter"))
}

impl Waits {
    /// Turns a transient error into a reason to wait, and returns any other error.
    fn after(error: HttpError) -> Result<Waits, HttpError> {
        use ErrorCode::{
            ChangePending, LearnerLags, MembersChanged, NoLeader, NoQuorum, NotLeader, Stopping, TooBusy,
            UnknownOutcome,
        };
        match error.code() {
            Some(ChangePending | MembersChanged) => Ok(Waits::OtherChange),
            Some(LearnerLags | NoLeader | NoQuorum | Stopping | TooBusy | NotLeader | UnknownOutcome) => {
                Ok(Waits::Trouble(error.to_string()))
            }
            None if matches!(error, HttpError::Timeout { .. } | HttpError::Unreachable { .. }) => {
                Ok(Waits::Trouble(error.to_string()))
            }
            _ => Err(error),
        }
    }
}

/// Reports progress on standard error. A terminal shows a spinner, and a pipe gets a line for each step and reminder.
struct Progress {
    bar: ProgressBar,
    /// The last reason for waiting that was printed to a pipe, and the time at which it was printed.
    waits: Option<(Discriminant<Waits>, Instant)>,
}

impl Progress {
    fn new() -> Progress {
        Progress { bar: ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear), waits: None }
    }

    fn print(&mut self, mark: char, text: &str) {
        if self.bar.is_hidden() {
            eprintln!("kv-service: {text}");
        } else {
            self.bar.println(format!("{mark} {text}"));
        }
        self.waits = None;
    }

    fn waits(&mut self, waits: &Waits) {
        let (kind, now) = (discriminant(waits), Instant::now());
        if !self.bar.is_hidden() {
            self.bar.set_message(waits.to_string());
            self.bar.tick();
        } else if self.waits.is_none_or(|(told, at)| told != kind || now - at >= REMINDER_INTERVAL) {
            eprintln!("kv-service: {waits}");
            self.waits = Some((kind, now));
        }
    }
}
