//! Packs the first writes of the backlog into entries, as far as the window has room.
//!
//! A cut takes what is waiting and never waits for more, so entries grow with the load. A write that exceeds the room or an
//! entry is divided.

use std::ops::RangeInclusive;

use consensus_api::Queue;
use runtime::time::Instant;
use tokio::sync::oneshot;

use super::backlog::{Backlog, Replies, Waiting};
use super::window::{Load, Room};
use super::{Class, Target, Write};

/// An entry is applied as a whole, so reads and the replies to its first commands wait for all of its commands.
const ENTRY_COMMANDS_MAX: usize = 1024;
/// A command gives up at most one part in this many of its time to share an entry.
const DEADLINE_PARTS: u32 = 32;
/// A write may join one of this many latest entries of a cut, so that a few kinds of writes can alternate.
const OPEN_ENTRIES_MAX: usize = 8;

/// Returns whether commands with these deadlines may share an entry, which gets the earlier deadline.
pub fn are_deadlines_close(one: Instant, other: Instant, now: Instant) -> bool {
    let (earlier, later) = (one.min(other), one.max(other));
    later - earlier <= (later - now) / DEADLINE_PARTS
}

pub(super) fn is_one_entry<T: Target>(target: &T, commands: &[T::Command]) -> bool {
    let mut size = T::Size::default();
    commands.len() <= ENTRY_COMMANDS_MAX && commands.iter().all(|command| target.fits(&mut size, command))
}

/// The commands of one entry.
pub(super) struct Batch<T: Target> {
    pub(super) key: T::Key,
    pub(super) class: Class,
    pub(super) commands: Vec<T::Command>,
    pub(super) load: Load,
    pub(super) deadlines: RangeInclusive<Instant>,
    /// The callers of the commands, in the same order.
    pub(super) callers: Vec<Caller<T::Reply>>,
    size: T::Size,
    is_full: bool,
}

pub(super) struct Caller<R> {
    pub(super) commands: usize,
    pub(super) reply: oneshot::Sender<Replies<R>>,
    pub(super) rest: Option<oneshot::Receiver<Replies<R>>>,
}

impl<T: Target> Batch<T> {
    fn for_write(write: &Write<T>) -> Batch<T> {
        let (commands, load, callers, size) = Default::default();
        let (key, deadlines) = (write.key.clone(), write.deadline..=write.deadline);
        Batch { key, class: write.class, commands, load, deadlines, callers, size, is_full: false }
    }

    fn deadlines_with(&self, write: &Write<T>) -> (Instant, Instant) {
        (write.deadline.min(*self.deadlines.start()), write.deadline.max(*self.deadlines.end()))
    }

    fn matches(&self, write: &Write<T>, now: Instant) -> bool {
        let (earliest, latest) = self.deadlines_with(write);
        self.class == write.class && self.key == write.key && are_deadlines_close(earliest, latest, now)
    }

    /// Adds the first commands of a write, while they fit and `has_room` after the load that was added so far. Returns that
    /// load, and the rest of the write.
    fn add(
        &mut self,
        target: &T,
        mut waiting: Waiting<T>,
        has_room: impl Fn(Load) -> bool,
    ) -> (Load, Option<Waiting<T>>) {
        let (mut added, commands_max) =
            (Load::default(), if target.proposer().shares_entries { ENTRY_COMMANDS_MAX } else { 1 });
        for command in &waiting.write.commands {
            if !has_room(added) {
                break;
            }
            let count = self.commands.len() + added.commands;
            // An entry takes any first command.
            self.is_full = count == commands_max || (!target.fits(&mut self.size, command) && count > 0);
            if self.is_full {
                break;
            }
            added = Load { commands: added.commands + 1, bytes: added.bytes + T::size_bytes(command) };
        }
        if added.commands == 0 {
            return (added, Some(waiting));
        }
        let (earliest, latest) = self.deadlines_with(&waiting.write);
        self.deadlines = earliest..=latest;
        self.load = Load { commands: self.load.commands + added.commands, bytes: self.load.bytes + added.bytes };
        self.commands.extend(waiting.write.commands.drain(..added.commands));
        if waiting.write.commands.is_empty() {
            self.callers.push(Caller { commands: added.commands, reply: waiting.reply, rest: None });
            return (added, None);
        }
        let (sender, rest) = oneshot::channel();
        let reply = std::mem::replace(&mut waiting.reply, sender);
        self.callers.push(Caller { commands: added.commands, reply, rest: Some(rest) });
        waiting.bytes -= added.bytes;
        (added, Some(waiting))
    }
}

/// Takes the urgent writes, and as many other commands as `room` allows. A write whose deadline has passed is refused.
pub(super) fn cut<T: Target>(
    target: &T,
    backlog: &mut Backlog<T>,
    room: Room,
    full_queue: Queue,
    now: Instant,
) -> Vec<Batch<T>> {
    let (mut batches, mut taken, mut entries) = (Vec::<Batch<T>>::new(), Load::default(), 0);
    while let Some(waiting) = backlog.pop(now) {
        if waiting.write.deadline <= now {
            waiting.refuse(target, full_queue, now);
            continue;
        }
        let (flow, is_urgent) = (waiting.write.flow, waiting.write.class == Class::Urgent);
        let with = |added: Load| Load { commands: taken.commands + added.commands, bytes: taken.bytes + added.bytes };
        let has_room = |added| is_urgent || room.remains_after(with(added));
        // Only the latest matching entry is open, so that the commands of a flow keep their order.
        let mut latest = (0..batches.len()).rev().take(OPEN_ENTRIES_MAX);
        let open = latest.find(|at| batches[*at].matches(&waiting.write, now)).filter(|at| !batches[*at].is_full);
        if !has_room(Load::default()) || (open.is_none() && !is_urgent && entries == room.entries) {
            backlog.put_back(waiting);
            break;
        }
        let at = open.unwrap_or_else(|| {
            entries += usize::from(!is_urgent);
            batches.push(Batch::for_write(&waiting.write));
            batches.len() - 1
        });
        let (added, rest) = batches[at].add(target, waiting, has_room);
        if !is_urgent {
            taken = with(added);
            backlog.charge(flow, added.bytes);
        }
        rest.into_iter().for_each(|rest| backlog.put_back(rest));
    }
    batches
}
