//! The one place where a write waits, shares an entry, or is refused for load. The service and the library both use it.
//!
//! ```text
//!   submit ─┬─ the node is idle, or the write is large ─────────────────────────▶ an entry of its own
//!           └─ arrivals ─ gathered ─▶ backlog ─ the window has room ─▶ cut ─────▶ shared entries
//!                                        └─ half of the timeout has passed ─▶ refused
//! ```
//!
//! The proposer guarantees:
//!
//! 1. **A cluster with room refuses nothing.** While no queue is long, the window is at least its initial size,
//!    and doubles with each round of commits. Within the window, a write waits only to share an entry:
//!    [behind other entries](crate::throttle), or [for clients that return at once](consensus_api::GATHERING).
//! 2. **An overloaded cluster stays busy, and its queues stay short.** Otherwise the backlog would grow until every write
//!    times out although all take effect, and retries would keep it that way (Bronson et al., "Metastable Failures in
//!    Distributed Systems", HotOS 2021).
//! 3. **Clients take turns, and so do the connections of each client.** So no flood starves another client.
//! 4. **A refused write was not applied**, and its refusal names the queue that is full.

mod backlog;
mod cut;
mod gathering;
#[cfg(test)]
mod tests;
mod window;

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::time::Duration;

use consensus_api::{
    ADMISSION, EngineOptions, GATHERING, Limits, Pressure, Queue, RequestError, SHARED_ENTRIES, limits_with,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use runtime::task::Handle;
use runtime::time::{Instant, sleep, timeout_at};
use tokio::sync::{Notify, oneshot};

use self::backlog::{Backlog, Replies, Waiting};
use self::cut::Batch;
pub use self::cut::are_deadlines_close;
use self::gathering::GatherPolicy;
use self::window::{Ending, Load, Ticket, Window};
use crate::throttle::Throttle;

/// The initial window for a state machine of the program's own. At 10 ms per command, the windows of five nodes take 3.2 s.
pub const INITIAL_COMMANDS_OF_UNKNOWN_COST: usize = 64;
/// The number of shared entries in progress at which further writes collect: one is synced while the next is sent.
const SHARED_PERMITS: usize = 2;
/// A larger write does not wait for others, because the fixed cost of an entry matters little beside its bytes.
const SMALL_BYTES_MAX: usize = 8 << 10;
/// The maximum number of writes that wait. Their callers account for their memory.
const WAITING_MAX: usize = 65_536;
/// The time between two cuts under pressure. The engine would send simultaneous entries in one message, and a slow link
/// would then be idle while the disks sync them.
const CUT_PAUSE: Duration = Duration::from_millis(1);

/// The log behind a [`Proposer`], and the format of its entries.
pub trait Target: Sized + Send + Sync + 'static {
    /// The unit that gets a reply.
    type Command: Send + 'static;
    /// The outcome of one command.
    type Reply: Send + 'static;
    /// Only commands with equal keys share an entry.
    type Key: Clone + PartialEq + Send + Sync + 'static;
    /// What the commands of an entry add up to, for [`Target::fits`].
    type Size: Default + Send;

    /// The number of commands in the initial window. The state machine should apply that many well within a timeout.
    const INITIAL_COMMANDS: usize;
    /// Whether an entry can hold several commands.
    const CAN_SHARE: bool = true;

    /// Returns the proposer in front of this target.
    fn proposer(&self) -> &Proposer<Self>;

    /// Returns the approximate size of a command in an entry.
    fn size_bytes(command: &Self::Command) -> usize;

    /// Adds a command to the size of an entry, and returns whether the entry is still within its limits.
    fn fits(&self, size: &mut Self::Size, command: &Self::Command) -> bool;

    /// Returns the current [pressure](consensus_api::ReplicatedLog::pressure).
    fn current_pressure(&self) -> Pressure;

    /// [Appends](consensus_api::ReplicatedLog::append) the commands as one entry, and returns their replies in order.
    fn execute(
        &self,
        key: &Self::Key,
        commands: Vec<Self::Command>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Self::Reply>, RequestError>> + Send;

    /// Returns the reply to a command whose entry has failed.
    fn failed(&self, error: RequestError) -> Self::Reply;

    /// Returns the reply to a command that has `waited` in vain for room in `queue`.
    fn refused(&self, command: Self::Command, queue: Queue, waited: Duration) -> Self::Reply;
}

/// A cheap reference to a target, which a task can keep.
pub trait TargetRef<T>: Borrow<T> + Clone + Send + Sync + 'static {}

impl<T, R: Borrow<T> + Clone + Send + Sync + 'static> TargetRef<T> for R {}

/// Concurrent commands of one client.
pub struct Write<T: Target> {
    /// The commands. They may be spread over several entries.
    pub commands: Vec<T::Command>,
    /// What the commands of an entry must have in common.
    pub key: T::Key,
    /// Who sends the write.
    pub flow: Flow,
    /// Whether the write needs room in the window.
    pub class: Class,
    /// When the client gives up.
    pub deadline: Instant,
}

/// The sender of a [`Write`]. The default stands for the node itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    /// Any number that stands for the client. Under overload, all clients get equal shares.
    pub client: u64,
    /// Any number that stands for a connection of that client. The connections get equal parts of the client's share.
    pub connection: u64,
}

/// The precedence of a [`Write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The write waits for room in the window.
    Normal,
    /// The write bypasses the window. This class is for renewals and revocations, whose delay would end or prolong a lock.
    Urgent,
}

/// The queue and the window of one node.
pub struct Proposer<T: Target> {
    shares_entries: bool,
    /// The runtime of all entries, or `None` for the runtimes of the callers.
    runtime: Option<Handle>,
    throttle: Throttle,
    /// Wakes the dispatcher when the window may have room, or when the arrivals must wait no longer.
    changed: Notify,
    state: Mutex<State<T>>,
}

struct State<T: Target> {
    window: Window,
    gathering: GatherPolicy,
    /// The writes that the dispatcher has not seen yet.
    arrivals: Vec<Waiting<T>>,
    has_dispatcher: bool,
    /// The number of writes in the dispatcher's backlog. No new write overtakes them.
    backlog_writes: usize,
}

impl<T: Target> Proposer<T> {
    /// Creates a proposer that follows the options [`ADMISSION`], [`SHARED_ENTRIES`] and [`GATHERING`]. With any options, it
    /// has no more in flight than a leader with these limits leaves uncommitted.
    pub fn new(options: &EngineOptions, limits: Limits) -> Proposer<T> {
        let window = Window::new(options.is_on(&ADMISSION), T::INITIAL_COMMANDS, &limits_with(limits, options));
        let shares_entries = T::CAN_SHARE && options.is_on(&SHARED_ENTRIES);
        let gathering = GatherPolicy::new(shares_entries && options.is_on(&GATHERING));
        Proposer {
            shares_entries,
            runtime: None,
            throttle: Throttle::new(SHARED_PERMITS),
            changed: Notify::new(),
            state: Mutex::new(State {
                window,
                gathering,
                arrivals: Vec::new(),
                has_dispatcher: false,
                backlog_writes: 0,
            }),
        }
    }

    /// Runs every entry on `runtime`. Use it if a caller's executor may stop while other callers wait.
    #[must_use]
    pub fn running_on(self, runtime: Handle) -> Proposer<T> {
        Proposer { runtime: Some(runtime), ..self }
    }

    /// Executes the commands of a write, and returns their replies in order. `target` must own this proposer.
    ///
    /// An entry has the earliest deadline of its commands, so a command may time out up to a 32nd of its time early. An
    /// entry is given up once all its callers have dropped their futures.
    pub async fn submit(&self, target: &impl TargetRef<T>, write: Write<T>) -> Vec<T::Reply> {
        let (count, now, this) = (write.commands.len(), Instant::now(), Borrow::<T>::borrow(target));
        if count == 0 {
            return Vec::new();
        }
        let load = Load { commands: count, bytes: write.commands.iter().map(T::size_bytes).sum() };
        // Urgent writes come in bursts, which the dispatcher puts into one entry.
        if self.runtime.is_none() && write.class == Class::Normal && now < write.deadline {
            let collects = self.shares_entries && load.bytes <= SMALL_BYTES_MAX;
            let started = collects.then(|| self.throttle.try_start());
            if !matches!(started, Some(None))
                && let Some(slot) = self.try_admit(this, &write, load, collects, now)
            {
                // The box keeps the futures of waiting writes small.
                return Box::pin(slot.execute(&write.key, write.commands, write.deadline)).await;
            }
        }
        let (sender, mut receiver) = oneshot::channel();
        self.enqueue(target, Waiting::new(write, load.bytes, now, sender), now);
        let mut all = Vec::new();
        while let Ok(Replies { replies, rest }) = receiver.await {
            if all.is_empty() {
                all = replies;
            } else {
                all.extend(replies);
            }
            let Some(rest) = rest else { break };
            receiver = rest;
        }
        all.resize_with(count, || this.failed(RequestError::Stopped { reason: "its runtime has ended".into() }));
        all
    }

    /// Admits a whole write as one entry, if that is possible without a wait.
    fn try_admit<'a>(
        &self,
        target: &'a T,
        write: &Write<T>,
        load: Load,
        collects: bool,
        now: Instant,
    ) -> Option<Slot<T, &'a T>> {
        if load.commands > 1 && !(self.shares_entries && cut::is_one_entry(target, &write.commands)) {
            return None;
        }
        let mut state = self.state.lock();
        let must_wait = state.backlog_writes > 0 || collects && state.gathering.expects_more_than(1);
        if must_wait || !state.window.room(target.current_pressure(), now).takes(load) {
            return None;
        }
        state.gathering.on_cut(1);
        Some(Slot::new(target, Some(state.window.admit(load, now)), 1))
    }

    fn enqueue(&self, target: &impl TargetRef<T>, waiting: Waiting<T>, now: Instant) {
        let (class, mut state) = (waiting.write.class, self.state.lock());
        if class == Class::Normal && state.arrivals.len() + state.backlog_writes >= WAITING_MAX {
            let queue = state.window.full_queue();
            drop(state);
            return waiting.refuse(Borrow::<T>::borrow(target), queue, now);
        }
        state.arrivals.push(waiting);
        let arrivals = state.arrivals.len();
        let ends_wait = state.gathering.on_arrival(arrivals, class, now) || class == Class::Urgent;
        let had_dispatcher = std::mem::replace(&mut state.has_dispatcher, true);
        drop(state);
        if !had_dispatcher {
            self.start_dispatcher(target.clone());
        } else if ends_wait {
            self.changed.notify_one();
        }
    }

    /// Waits until the arrivals should be cut.
    async fn gather(&self) {
        loop {
            let due = {
                let State { gathering, arrivals, .. } = &mut *self.state.lock();
                gathering.wait_until(arrivals.len(), Instant::now())
            };
            let Some(due) = due else { return };
            // Either event is a reason to look again.
            let _ = timeout_at(due, self.changed.notified()).await;
        }
    }

    /// The dispatcher has a task of its own, because each caller may leave at any time.
    fn start_dispatcher(&self, target: impl TargetRef<T>) {
        self.spawn(Dispatcher { target, is_current: true, _target: PhantomData }.run());
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.runtime {
            Some(runtime) => drop(runtime.spawn(task)),
            None => drop(runtime::spawn(task)),
        }
    }
}

/// Cuts the waiting writes into entries, until none waits for room. A proposer has at most one current dispatcher.
struct Dispatcher<T: Target, R: TargetRef<T>> {
    target: R,
    is_current: bool,
    _target: PhantomData<fn() -> T>,
}

impl<T: Target, R: TargetRef<T>> Dispatcher<T, R> {
    async fn run(mut self) {
        let owner = self.target.clone();
        let target = Borrow::<T>::borrow(&owner);
        let proposer = target.proposer();
        proposer.gather().await;
        let _started = if proposer.shares_entries { Some(proposer.throttle.start_with_arrived().await) } else { None };
        let mut backlog = Backlog::new(Instant::now());
        loop {
            let (now, pressure) = (Instant::now(), target.current_pressure());
            let (arrivals, room, full_queue) = {
                let State { window, arrivals, .. } = &mut *proposer.state.lock();
                (std::mem::take(arrivals), window.room(pressure, now), window.full_queue())
            };
            backlog.extend(arrivals);
            backlog.sweep(now, |overdue| overdue.refuse(target, full_queue, now));
            let batches = cut::cut(target, &mut backlog, room, full_queue, now);
            let (is_cut, entries) = (!batches.is_empty(), self.admit(batches, backlog.len(), now));
            let entries = async move { drop(join_all(entries.into_iter().map(Slot::execute_batch)).await) };
            if !self.is_current {
                return entries.await;
            }
            if is_cut {
                proposer.spawn(entries);
            }
            if is_cut && room.is_under_pressure {
                sleep(CUT_PAUSE).await;
            } else {
                // Either event is a reason to look again.
                let _ = timeout_at(backlog.next_sweep(), proposer.changed.notified()).await;
            }
        }
    }

    /// Adds the batches to the window. Without a backlog, a new dispatcher takes over the later arrivals.
    fn admit(&mut self, batches: Vec<Batch<T>>, backlog_writes: usize, now: Instant) -> Vec<(Slot<T, R>, Batch<T>)> {
        let proposer = Borrow::<T>::borrow(&self.target).proposer();
        let mut state = proposer.state.lock();
        let admit = |batch: Batch<T>| {
            let ticket = (batch.class == Class::Normal).then(|| state.window.admit(batch.load, now));
            let writes = if ticket.is_some() { batch.callers.len() } else { 0 };
            (Slot::new(self.target.clone(), ticket, writes), batch)
        };
        let entries: Vec<_> = batches.into_iter().map(admit).collect();
        state.gathering.on_cut(entries.iter().map(|(slot, _)| slot.writes).sum());
        (state.backlog_writes, self.is_current) = (backlog_writes, backlog_writes > 0);
        let needs_successor = !self.is_current && !state.arrivals.is_empty();
        state.has_dispatcher = self.is_current || needs_successor;
        drop(state);
        if needs_successor {
            proposer.start_dispatcher(self.target.clone());
        }
        entries
    }
}

impl<T: Target, R: TargetRef<T>> Drop for Dispatcher<T, R> {
    /// Fails the waiting writes if the task is cancelled, so that the next write starts a new dispatcher. This happens when
    /// one front end's runtime stops before the others.
    fn drop(&mut self) {
        if self.is_current {
            let mut state = Borrow::<T>::borrow(&self.target).proposer().state.lock();
            (state.arrivals, state.has_dispatcher, state.backlog_writes) = (Vec::new(), false, 0);
        }
    }
}

/// An entry's place in the window, which is freed when this value is dropped.
struct Slot<T: Target, R: Borrow<T>> {
    target: R,
    /// An urgent entry has no ticket.
    ticket: Option<Ticket>,
    /// The number of writes that the ticket covers.
    writes: usize,
    ending: Ending,
    _target: PhantomData<fn() -> T>,
}

impl<T: Target, R: Borrow<T>> Slot<T, R> {
    fn new(target: R, ticket: Option<Ticket>, writes: usize) -> Slot<T, R> {
        Slot { target, ticket, writes, ending: Ending::Abandoned, _target: PhantomData }
    }

    async fn execute(mut self, key: &T::Key, commands: Vec<T::Command>, deadline: Instant) -> Vec<T::Reply> {
        let (target, count) = (Borrow::<T>::borrow(&self.target), commands.len());
        match target.execute(key, commands, deadline).await {
            Ok(replies) => {
                assert_eq!(replies.len(), count, "each command has one reply");
                self.ending = Ending::Applied;
                replies
            }
            Err(error) => {
                if matches!(error, RequestError::Rejected(_)) {
                    self.ending = Ending::Rejected;
                }
                std::iter::repeat_n(error, count).map(|error| target.failed(error)).collect()
            }
        }
    }

    /// Executes a batch and replies to its callers. Gives up once all of them have left.
    async fn execute_batch((slot, batch): (Slot<T, R>, Batch<T>)) {
        let Batch { key, commands, deadlines, mut callers, .. } = batch;
        let all_left = async {
            for caller in &mut callers {
                caller.reply.closed().await;
            }
        };
        let entry = slot.execute(&key, commands, *deadlines.start());
        let mut replies = tokio::select! { biased; replies = entry => replies.into_iter(), () = all_left => return };
        for caller in callers {
            let replies = replies.by_ref().take(caller.commands).collect();
            // The caller may have left.
            let _ = caller.reply.send(Replies { replies, rest: caller.rest });
        }
    }
}

impl<T: Target, R: Borrow<T>> Drop for Slot<T, R> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        let target = Borrow::<T>::borrow(&self.target);
        let (pressure, mut state, now) = (target.current_pressure(), target.proposer().state.lock(), Instant::now());
        state.gathering.on_replies(self.writes, ticket.admitted_at, now);
        state.window.end(ticket, self.ending, pressure, now);
        // A dispatcher that is cutting has not published its backlog yet.
        if state.has_dispatcher {
            target.proposer().changed.notify_one();
        }
    }
}
