//! Decides when to hash the state, so that nodes can compare it.
//!
//! A hash needs a pass over the whole state, which is too costly for each command. So a changed state is hashed when the
//! log time enters a new period. All nodes see the same log times, and therefore hash the same states. Ticks advance the
//! log time until the last command is covered. A large state is copied, and hashed on another thread.
//!
//! A node hashes the state that it restores. A stored hash could come from another build.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use consensus_api::{LogIndex, LogTime};
use replica::catch_panic;
use runtime::time::Instant;

use super::executor::{Executor, StateCopy};
use super::{BoxError, MachineError};

/// The fingerprint of a state that cannot be compared with the states of other nodes.
pub(super) const INCOMPARABLE: u64 = u64::MAX;
/// A period is at least this many times as long as the last hash took.
const PERIOD_PER_HASH_TIME: u32 = 50;
/// If the last hash took longer, the next hash is computed on another thread.
const INLINE_TIME_MAX: Duration = Duration::from_millis(10);
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a hash, and how long it took.
type Timed = Result<(u64, Duration), String>;

/// A hash that another thread computes.
#[derive(Clone)]
pub(super) struct Running {
    result: Arc<OnceLock<Timed>>,
    hashed_at: Option<LogIndex>,
}

impl Running {
    /// Waits until the thread has dropped its copy of the state.
    pub(super) fn wait(&self) {
        self.result.wait();
    }
}

/// The hash of a recent state.
#[derive(Default)]
pub(super) struct StateHash {
    hash: u64,
    /// The last index before the first command that the hash does not cover, or `None` if it covers all commands.
    hashed_at: Option<LogIndex>,
    took: Duration,
    running: Option<Running>,
}

fn timed(fingerprint: impl FnOnce() -> Result<u64, BoxError>) -> Timed {
    let began = Instant::now();
    let hash = catch_panic(fingerprint)?.map_err(|error| error.to_string())?;
    Ok((hash, began.elapsed()))
}

impl StateHash {
    /// Hashes the current state on this thread.
    pub(super) fn update(&mut self, executor: &dyn Executor) -> Result<(), MachineError> {
        self.finish(timed(|| executor.fingerprint()), None)
    }

    fn finish(&mut self, result: Timed, hashed_at: Option<LogIndex>) -> Result<(), MachineError> {
        let (hash, took) = result.map_err(|reason| MachineError::Save(reason.into()))?;
        (self.hash, self.hashed_at, self.running) = (hash, hashed_at, None);
        self.took = took;
        Ok(())
    }

    pub(super) fn last(&self) -> u64 {
        self.hash
    }

    /// Returns the hash and its index for other nodes. An incomparable state passes for the blank state at index zero.
    pub(super) fn reported(&self) -> (u64, Option<LogIndex>) {
        if self.hash == INCOMPARABLE { (0, Some(LogIndex::ZERO)) } else { (self.hash, self.hashed_at) }
    }

    /// Returns the hash in progress, which holds a copy of the state.
    pub(super) fn running(&self) -> Option<&Running> {
        self.running.as_ref().filter(|running| running.result.get().is_none())
    }

    /// Records that the command at `index` was executed.
    pub(super) fn on_command(&mut self, index: LogIndex) {
        self.hashed_at.get_or_insert(index.previous());
        if let Some(running) = &mut self.running {
            running.hashed_at.get_or_insert(index.previous());
        }
    }

    /// Hashes a changed state if an entry has advanced the log time from `before` into a new period. `may_copy` says
    /// whether the memory may hold another copy of the state now.
    pub(super) fn on_log_time(
        &mut self,
        executor: &dyn Executor,
        (before, after): (LogTime, LogTime),
        may_copy: impl FnOnce() -> bool,
    ) -> Result<(), MachineError> {
        if let Some(running) = &self.running {
            let Some(result) = running.result.get() else { return Ok(()) };
            return self.finish(result.clone(), running.hashed_at);
        }
        // With powers of two, the periods of nodes with different speeds still end together.
        let period_seconds = ((self.took * PERIOD_PER_HASH_TIME).as_secs() + 1).next_power_of_two();
        let period = |time: LogTime| time.millis / (1000 * period_seconds);
        if self.hashed_at.is_none() || period(before) == period(after) {
            return Ok(());
        }
        if self.took <= INLINE_TIME_MAX {
            return self.update(executor);
        }
        if may_copy() {
            let Some(copy) = executor.copy() else { return self.update(executor) };
            self.spawn(copy);
        }
        Ok(())
    }

    fn spawn(&mut self, copy: Box<dyn StateCopy>) {
        let running = Running { result: Arc::default(), hashed_at: None };
        let result = running.result.clone();
        let hash = move || _ = result.set(timed(move || copy.fingerprint()));
        match std::thread::Builder::new().name("state-hash".into()).spawn(hash) {
            Ok(_) => self.running = Some(running),
            Err(error) => tracing::warn!(%error, "the state is not hashed in this period"),
        }
    }

    /// Returns how often the log time must advance, or `None` if the hash is current.
    pub(super) fn tick_interval(&self) -> Option<Duration> {
        self.hashed_at.map(|_| TICK_INTERVAL)
    }
}
