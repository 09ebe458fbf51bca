//! Decides how much a node may have in flight, from the measured waits in the queues. This module reads no clock.
//!
//! The window has two limits. Disks and links limit the bytes, and the state machine limits the commands. Each limit moves
//! towards the load at which its queue holds [`WAIT_TARGET`] of work:
//!
//! | the wait is | the limit |
//! | --- | --- |
//! | within the target | allows the load that an applied entry has met, times the ratio of the target to the wait |
//! | above the target | loses the share of the round that was needless waiting, at most half, once per round of commits |
//! | within half of the target for [`PRESSURE_MEMORY`] | is at least its initial size |
//!
//! A wait in the sender's transport [counts half](SENDER_TOLERANCE).
//!
//! Neither the length of the path nor a caller's timeout enters these rules. Timeouts are only the backstop for a queue that
//! no node measures, such as the queue of a transport that ignores the priorities of the lanes.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Limits, Pressure, Queue};
use runtime::time::Instant;

use crate::pressure::WAIT_TARGET;

/// A full queue is drained to this wait, so that it is not full all the time.
const DRAINED_WAIT: Duration = Duration::from_millis(100);
/// The sender's transport may hold this many times the target, because heartbeats overtake its queue. If acknowledgements
/// share a link with entries, as in Mencius, the entries travel in bursts, and need that room to fill the link (Zhang, Shenker
/// and Clark, "Observations on the Dynamics of a Congestion Control Algorithm", SIGCOMM 1991).
const SENDER_TOLERANCE: u32 = 2;
/// How long the window remembers pressure. A queue that limits the window is half full more often than this.
pub(super) const PRESSURE_MEMORY: Duration = Duration::from_secs(1);
/// A timeout closes the window only if no entry has been applied for this long, which exceeds any healthy round trip.
const UNSERVED_MAX: Duration = Duration::from_secs(2);
/// Under pressure, one cut takes at most one part in this many of the window, so that the stages of replication overlap.
const CUTS_PER_WINDOW: f64 = 4.0;

/// A limit at most doubles in a round, because the free capacity of a long path is known only a round later.
const GROWTH_MAX: f64 = 2.0;
/// Any link takes the minimum at once (RFC 6928), and the initial size is QUIC's initial window.
const BYTES: Scale = Scale { min: 16_384.0, initial: 262_144.0, idle_growth_max: GROWTH_MAX };
/// The state machine is at this node, and its wait shows what a command costs. So this limit may grow faster.
const COMMANDS_IDLE_GROWTH_MAX: f64 = 16.0;

/// An amount of work.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) commands: usize,
    pub(super) bytes: usize,
}

/// What may be admitted now. The last command may exceed the bytes, so that a command of any size gets its turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) load: Load,
    pub(super) entries: usize,
    pub(super) is_under_pressure: bool,
}

impl Room {
    /// Returns whether another command fits after `taken`.
    pub(super) fn remains_after(&self, taken: Load) -> bool {
        taken.commands < self.load.commands && taken.bytes < self.load.bytes
    }

    /// Returns whether a whole entry fits.
    pub(super) fn takes(&self, entry: Load) -> bool {
        let bytes = if entry.commands > 1 { entry.bytes } else { 0 };
        self.entries > 0 && self.remains_after(Load { commands: entry.commands.saturating_sub(1), bytes })
    }
}

/// The record of an entry in flight.
#[derive(Debug)]
pub(super) struct Ticket {
    load: Load,
    /// The load in flight right after the admission.
    in_flight: Load,
    round: u64,
    pub(super) admitted_at: Instant,
}

/// How an entry has left the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Applied,
    /// The entry was rejected, which says nothing about the queues.
    Rejected,
    /// The entry has timed out, or its callers have left.
    Abandoned,
}

#[derive(Clone, Copy, Debug)]
struct Scale {
    min: f64,
    initial: f64,
    /// The maximum growth in a round while the queue has not been full recently.
    idle_growth_max: f64,
}

/// The limit on the bytes or on the commands.
#[derive(Debug)]
struct Limit {
    scale: Scale,
    size: f64,
    in_flight: usize,
    /// The highest load after an admission, in this round and in the previous round.
    peak: usize,
    previous_peak: usize,
    /// The first round after the limit has last shrunk. The load of earlier rounds was too high.
    shrunk_before: u64,
    /// The queue that was last full, and when it was last half full, until that is forgotten.
    full: Option<(Queue, Instant)>,
}

impl Limit {
    fn new(scale: Scale) -> Limit {
        Limit { scale, size: scale.initial, in_flight: 0, peak: 0, previous_peak: 0, shrunk_before: 0, full: None }
    }

    fn observe(&mut self, (wait, queue): (Duration, Queue), now: Instant) {
        if wait > WAIT_TARGET {
            if self.full.replace((queue, now)).is_none() {
                // The size may be from better times. The load that has filled the queue is certainly enough.
                self.size = self.size.min(self.peak.max(self.previous_peak) as f64).max(self.scale.min);
            }
        } else if wait.mul_f64(GROWTH_MAX) > WAIT_TARGET {
            // The limit may be the reason for the short wait, and the initial size would then release the whole backlog.
            self.full = self.full.map(|(queue, _)| (queue, now));
        } else if self.full.take_if(|(_, at)| now - *at >= PRESSURE_MEMORY).is_some() {
            self.size = self.size.max(self.scale.initial);
        }
    }

    fn room(&self) -> usize {
        // The casts saturate.
        let part = if self.full.is_some() { (self.size / CUTS_PER_WINDOW).ceil() } else { self.size };
        (self.size as usize).saturating_sub(self.in_flight).min(part as usize)
    }

    /// Returns the amount in flight.
    fn admit(&mut self, amount: usize) -> usize {
        self.in_flight += amount;
        self.peak = self.peak.max(self.in_flight);
        self.in_flight
    }

    /// Every node adds this amount with each correction, so that their shares converge (Chiu and Jain 1989).
    fn increment(&self) -> f64 {
        self.scale.min / 2.0
    }

    /// Handles an applied entry, which was admitted in `round` with this amount in flight.
    fn grow(&mut self, wait: Duration, round: u64, in_flight: usize) {
        if wait <= WAIT_TARGET && round >= self.shrunk_before {
            let growth_max = if self.full.is_some() { GROWTH_MAX } else { self.scale.idle_growth_max };
            let factor = WAIT_TARGET.div_duration_f64(wait).min(growth_max);
            self.size = self.size.max(in_flight as f64 * factor + self.increment());
        }
    }

    fn end_round(&mut self, wait: Duration, round_time: Duration, next_round: u64) {
        self.previous_peak = std::mem::take(&mut self.peak);
        if wait > WAIT_TARGET {
            let kept = 1.0 - (wait - DRAINED_WAIT).div_duration_f64(round_time).min(0.5);
            self.size = (self.size.min(self.previous_peak as f64) * kept + self.increment()).max(self.scale.min);
            self.shrunk_before = next_round;
        }
    }
}

/// The entries in flight, and their limits.
#[derive(Debug)]
pub(super) struct Window {
    follows_pressure: bool,
    /// The engine's limits, which also hold without admission.
    entries_max: usize,
    bytes_max: usize,
    entries: usize,
    bytes: Limit,
    commands: Limit,
    /// The load of the abandoned entries that are still in a queue, by the time of their admission. If it left the window with
    /// its callers, impatient callers would fill the queue without a limit.
    abandoned: BTreeMap<Instant, Load>,
    /// A round ends with the first entry that was admitted in it.
    round: u64,
    /// Since when entries have been in flight, and none has been applied.
    unserved_since: Option<Instant>,
    /// Whether an entry has timed out after [`UNSERVED_MAX`] of that time.
    has_timed_out: bool,
    last_end: Option<Instant>,
}

impl Window {
    pub(super) fn new(follows_pressure: bool, initial_commands: usize, limits: &Limits) -> Window {
        Window {
            follows_pressure,
            entries_max: limits.uncommitted_entries_max,
            bytes_max: limits.uncommitted_bytes_max,
            entries: 0,
            bytes: Limit::new(BYTES),
            commands: Limit::new(Scale {
                min: 1.0,
                initial: initial_commands as f64,
                idle_growth_max: COMMANDS_IDLE_GROWTH_MAX,
            }),
            abandoned: BTreeMap::new(),
            round: 0,
            unserved_since: None,
            has_timed_out: false,
            last_end: None,
        }
    }

    pub(super) fn room(&mut self, pressure: Pressure, now: Instant) -> Room {
        if self.entries == 0 && self.last_end.is_none_or(|at| now - at >= PRESSURE_MEMORY) {
            (self.unserved_since, self.has_timed_out) = (None, false);
        }
        let mut load = Load { commands: usize::MAX, bytes: usize::MAX };
        if self.follows_pressure {
            self.observe(pressure, now);
            load = Load { commands: self.commands.room(), bytes: self.bytes.room() };
        }
        load.bytes = load.bytes.min(self.bytes_max.saturating_sub(self.bytes.in_flight));
        let is_under_pressure = self.bytes.full.or(self.commands.full).is_some();
        Room { load, entries: self.entries_max.saturating_sub(self.entries), is_under_pressure }
    }

    /// Returns the queue because of which writes wait.
    pub(super) fn full_queue(&self) -> Queue {
        let full = [&self.bytes, &self.commands].into_iter().filter_map(|limit| limit.full);
        full.max_by_key(|(_, at)| *at).map_or(Queue::Commit, |(queue, _)| queue)
    }

    pub(super) fn admit(&mut self, load: Load, now: Instant) -> Ticket {
        self.entries += 1;
        let in_flight = Load { commands: self.commands.admit(load.commands), bytes: self.bytes.admit(load.bytes) };
        self.unserved_since.get_or_insert(now);
        Ticket { load, in_flight, round: self.round, admitted_at: now }
    }

    pub(super) fn end(&mut self, ticket: Ticket, ending: Ending, pressure: Pressure, now: Instant) {
        self.entries -= 1;
        if self.follows_pressure && ending == Ending::Abandoned {
            let load = self.abandoned.entry(ticket.admitted_at).or_default();
            *load = Load { commands: load.commands + ticket.load.commands, bytes: load.bytes + ticket.load.bytes };
        } else {
            self.release(ticket.load);
        }
        self.last_end = Some(now);
        if !self.follows_pressure || ending == Ending::Rejected {
            return;
        }
        if ending == Ending::Applied {
            (self.unserved_since, self.has_timed_out) = ((self.entries > 0).then_some(now), false);
        } else if self.unserved_since.is_some_and(|since| now - since >= UNSERVED_MAX) {
            (self.has_timed_out, self.bytes.size) = (true, BYTES.min);
        }
        let (of_bytes, of_commands) = self.observe(pressure, now);
        if ending == Ending::Applied {
            self.bytes.grow(of_bytes, ticket.round, ticket.in_flight.bytes);
            self.commands.grow(of_commands, ticket.round, ticket.in_flight.commands);
        }
        if ticket.round == self.round {
            self.round += 1;
            self.bytes.end_round(of_bytes, now - ticket.admitted_at, self.round);
            self.commands.end_round(of_commands, now - ticket.admitted_at, self.round);
            tracing::trace!(target: "admission", ?pressure, bytes = self.bytes.size, commands = self.commands.size);
        }
    }

    fn release(&mut self, load: Load) {
        self.bytes.in_flight -= load.bytes;
        self.commands.in_flight -= load.commands;
    }

    /// Returns the waits that steer the bytes and the commands.
    fn observe(&mut self, pressure: Pressure, now: Instant) -> (Duration, Duration) {
        let Pressure { disk, link, routers, state_machine, .. } = pressure;
        let wait = disk.max(link).max(state_machine);
        while let Some(oldest) = self.abandoned.first_entry().filter(|oldest| now - *oldest.key() >= wait) {
            let load = oldest.remove();
            self.release(load);
        }
        let link = routers.max(link / SENDER_TOLERANCE);
        let of_bytes = if self.has_timed_out && disk.max(link) <= WAIT_TARGET {
            (UNSERVED_MAX, Queue::Commit)
        } else if disk > link {
            (disk, Queue::Disk)
        } else {
            (link, Queue::Link)
        };
        self.bytes.observe(of_bytes, now);
        self.commands.observe((state_machine, Queue::StateMachine), now);
        (of_bytes.0, state_machine)
    }
}
