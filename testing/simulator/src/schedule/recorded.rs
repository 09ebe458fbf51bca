//! Records the part of a random run that is worth a diagram.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use consensus_api::LogIndex;

use super::run::Run;
use super::{Case, EVENTS_MAX, Knobs};
use crate::checks::panic_text;
use crate::faults::plan::FaultPlan;
use crate::protocol::EngineKind;
use crate::recording::{Recorder, Recording};

/// The number of events in the window.
const WINDOW_EVENTS: u64 = 600;
/// The window grows up to this many events in order to show the first write of a violated slot.
const SLOT_EVENTS_MAX: u64 = 5000;

/// Runs a case, and returns its failure if it has one. A failure ends the run, so the recording holds the last events
/// before the failure. Without a failure, the recording holds the events around the last election.
pub(crate) fn record_case(
    engine: EngineKind,
    case: &Case,
    knobs: &Knobs,
    plan: &FaultPlan,
) -> (Recording, Option<String>) {
    // The first run only finds the window: recording every event would be slow.
    let (whole, failure) = record_window(engine, case, knobs, plan, 0..0, None);
    let (slot, end) = (whole.violated_slot(), whole.events_seen);
    let window = if failure.is_some() {
        let first_write = slot.and_then(|slot| whole.first_writes.get(&slot).copied()).unwrap_or(end);
        end.saturating_sub((end - first_write).clamp(WINDOW_EVENTS, SLOT_EVENTS_MAX))..end
    } else {
        let start = whole.last_election.saturating_sub(WINDOW_EVENTS / 2);
        start..start + WINDOW_EVENTS
    };
    let (window, failure) = record_window(engine, case, knobs, plan, window, slot);
    (window.finish(), failure)
}

fn record_window(
    engine: EngineKind,
    case: &Case,
    knobs: &Knobs,
    plan: &FaultPlan,
    window: Range<u64>,
    violated_slot: Option<LogIndex>,
) -> (Recorder, Option<String>) {
    let mut run = match Run::new(engine, case, knobs, plan, EVENTS_MAX) {
        Ok(run) => run,
        Err(violation) => return (Recorder::default(), Some(violation.to_string())),
    };
    run.world.start_recording(window);
    run.world.recorder.iter_mut().for_each(|recorder| recorder.set_violated_slot(violated_slot));
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let outcome = run.execute();
        // A check may fail before the event that it rejects is recorded.
        run.world.record_states();
        outcome.err().map(|error| error.to_string())
    }));
    let failure = outcome.unwrap_or_else(|panic| Some(panic_text(&*panic)));
    let mut recorder = run.world.recorder.take().map(|recorder| *recorder).unwrap_or_default();
    recorder.set_violated_slot(run.world.checks.violated_slot.filter(|_| failure.is_some()));
    (recorder, failure)
}
