//! A conformance suite for an [`InMemoryStateMachine`]. Call [`check`] from a test.
//!
//! A state machine that breaks a rule works on a single node. It fails later, when a node restarts or catches up from a
//! snapshot, and the nodes then hold different data. The suite runs these cases without a cluster.

use std::fmt;

use consensus_api::{LogIndex, LogTime};

use crate::machine::{BoxError, Context, InMemoryStateMachine, encoding, fingerprint};

/// How often the commands are repeated on a new state machine. A dependence on the order of a small `HashMap` shows in
/// about every second run.
const REPETITIONS: usize = 32;

/// A rule of [`InMemoryStateMachine`] that a state machine has broken. Positions count the commands that were applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// A command, a reply or the state cannot be encoded or decoded.
    #[error("a value cannot be encoded or decoded: {0}; use types that decode what they encode")]
    Encoding(#[source] BoxError),
    /// A command has changed an earlier clone of the state, so a snapshot would mix two states.
    #[error("commands[{0}] changes a clone of the state; share only values that never change between clones")]
    CloneSharesState(usize),
    /// The state is the same after every command, so the other checks would prove nothing.
    #[error("no command changes the state; pass commands that do, and encode the whole state")]
    StateNeverChanges,
    /// Two new state machines differ after the same commands.
    #[error(
        "two runs of the same commands differ in {0}; use no clock, random numbers, global state or order of a HashMap"
    )]
    NotDeterministic(Difference),
    /// `restore` has rejected the result of `save`.
    #[error("`restore` rejects the snapshot at position {snapshot_at}: {source}; decode what `save` encodes")]
    RestoreFailed {
        /// The position of the snapshot.
        snapshot_at: usize,
        /// The error of `restore`.
        source: BoxError,
    },
    /// A new state machine that restores a snapshot differs from the state machine that took it.
    #[error(
        "a new state machine that restores the snapshot at position {snapshot_at} differs in {difference}; encode and \
         restore every field"
    )]
    RoundTrip {
        /// The position of the snapshot.
        snapshot_at: usize,
        /// The first difference.
        difference: Difference,
    },
    /// The state from before `restore` still has an effect after it.
    #[error(
        "a state machine at position {restored_at} that restores the snapshot at position {snapshot_at} differs in \
         {difference}; `restore` must replace the whole state, including caches, instead of adding to it"
    )]
    RestoreKeepsState {
        /// The position of the snapshot.
        snapshot_at: usize,
        /// The position of the state machine before it restored the snapshot.
        restored_at: usize,
        /// The first difference.
        difference: Difference,
    },
}

/// The first result in which a state machine differs from the first run of the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// The reply to the command with this index, from zero.
    Reply(usize),
    /// The state after this many commands.
    State(usize),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Reply(index) => write!(f, "the reply to commands[{index}]"),
            Difference::State(position) => write!(f, "the state at position {position}"),
        }
    }
}

/// Checks that a state machine is deterministic, that a snapshot restores its whole state, and that `restore` replaces
/// any earlier state.
///
/// `new` creates the state machine in its initial state. The commands get the indexes from 1, a second apart.
/// The suite can only find what `commands` exercise, so include
/// every kind of command, removals, and invalid commands. The time grows with the square of their number.
///
/// # Errors
/// Returns the first [`Violation`].
pub fn check<M: InMemoryStateMachine>(new: impl Fn() -> M, commands: &[M::Command]) -> Result<(), Violation> {
    let run = Run::record(new(), commands)?;
    for _ in 0..REPETITIONS {
        run.compare(new(), 0, Violation::NotDeterministic)?;
    }
    if let Some(at) = run.changes_clone {
        return Err(Violation::CloneSharesState(at));
    }
    if run.states.iter().all(|state| *state == run.states[0]) {
        return Err(Violation::StateNeverChanges);
    }
    let end = commands.len();
    for snapshot_at in 0..=end {
        let violation = |difference| Violation::RoundTrip { snapshot_at, difference };
        run.compare(run.restore(new(), snapshot_at)?, snapshot_at, violation)?;
    }
    for snapshot_at in 0..=end {
        // A node that lags restores a later snapshot. An earlier snapshot shows leftovers even without removals.
        for restored_at in [snapshot_at / 2, snapshot_at.saturating_sub(1), end] {
            let mut machine = new();
            (0..restored_at).try_for_each(|at| run.apply(&mut machine, at).map(drop))?;
            let violation = |difference| Violation::RestoreKeepsState { snapshot_at, restored_at, difference };
            run.compare(run.restore(machine, snapshot_at)?, snapshot_at, violation)?;
        }
    }
    Ok(())
}

/// The results of one run of the commands, which every other run must repeat.
#[derive(Default)]
struct Run {
    /// Each encoded command, with the highest version that was required up to it.
    commands: Vec<(Vec<u8>, u32)>,
    /// The hash of each reply.
    replies: Vec<u64>,
    /// The fingerprint before the first command, and after each command.
    states: Vec<u64>,
    snapshots: Vec<Vec<u8>>,
    /// The first command after which an earlier clone had another fingerprint.
    changes_clone: Option<usize>,
}

fn state_of(machine: &impl InMemoryStateMachine) -> Result<u64, Violation> {
    machine.fingerprint().map_err(Violation::Encoding)
}

impl Run {
    fn record<M: InMemoryStateMachine>(mut machine: M, commands: &[M::Command]) -> Result<Run, Violation> {
        let (mut run, mut version) = (Run::default(), 1);
        run.add_state(&machine)?;
        for (at, command) in commands.iter().enumerate() {
            version = version.max(M::required_version(command));
            run.commands.push((encoding::encode_command(command).map_err(Violation::Encoding)?.0, version));
            let clone = machine.clone();
            let before = state_of(&clone)?;
            run.replies.push(run.apply(&mut machine, at)?);
            run.add_state(&machine)?;
            if state_of(&clone)? != before {
                run.changes_clone.get_or_insert(at);
            }
        }
        Ok(run)
    }

    fn add_state(&mut self, machine: &impl InMemoryStateMachine) -> Result<(), Violation> {
        let mut snapshot = Vec::new();
        machine.save(&mut snapshot).map_err(Violation::Encoding)?;
        self.snapshots.push(snapshot);
        self.states.push(state_of(machine)?);
        Ok(())
    }

    /// Applies a command, and returns the hash of its reply.
    fn apply(&self, machine: &mut impl InMemoryStateMachine, at: usize) -> Result<u64, Violation> {
        let ((command, version), index) = (&self.commands[at], at as u64 + 1);
        let context = Context::new(LogIndex(index), LogTime { millis: 1000 * index }, *version);
        let reply = encoding::decode(command).map(|command| machine.apply(command, context));
        reply.and_then(|reply| encoding::encode(&reply).and_then(|_| fingerprint(&reply))).map_err(Violation::Encoding)
    }

    fn restore<M: InMemoryStateMachine>(&self, mut machine: M, snapshot_at: usize) -> Result<M, Violation> {
        let restored = machine.restore(&mut &self.snapshots[snapshot_at][..]);
        restored.map(|()| machine).map_err(|source| Violation::RestoreFailed { snapshot_at, source })
    }

    /// Applies the remaining commands to a state machine that should be at `position`, and compares every result.
    fn compare(
        &self,
        mut machine: impl InMemoryStateMachine,
        position: usize,
        violation: impl Fn(Difference) -> Violation,
    ) -> Result<(), Violation> {
        for at in position..=self.commands.len() {
            if state_of(&machine)? != self.states[at] {
                return Err(violation(Difference::State(at)));
            }
            if at < self.commands.len() && self.apply(&mut machine, at)? != self.replies[at] {
                return Err(violation(Difference::Reply(at)));
            }
        }
        Ok(())
    }
}
