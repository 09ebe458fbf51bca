//! Explains a failed run: removes the faults that the failure does not need, and prints the history of the violated slot.

use std::panic::{AssertUnwindSafe, catch_unwind};

use consensus_api::{LogIndex, MonoTime, SharedEntry, Write};

use super::run::Run;
use super::{Failure, REPLAYED_EVENTS_MAX, run_plan_with_trace};
use crate::protocol::{EngineKind, SimulatedEngine};
use crate::trace::Event;
use crate::transcript;

/// The number of crashes, restarts and hard states that are shown before the slot's first write.
const EARLIER_EVENTS_MAX: usize = 10;

/// Returns the explanation. It takes one run for each planned fault.
pub fn explain<P: SimulatedEngine>(failure: Box<Failure>) -> String {
    explain_with(EngineKind::of::<P>(), failure).0
}

/// Returns the explanation, and the failure with the remaining faults.
pub(crate) fn explain_with(engine: EngineKind, failure: Box<Failure>) -> (String, Box<Failure>) {
    let planned = failure.plan.faults.len();
    let failure = shrink(engine, failure);
    let history = match failure.slot {
        Some(slot) => {
            let lines = transcript::timed_lines(&slot_history(replay(engine, &failure), slot));
            format!("the history of slot {slot}:\n{}", lines.join("\n"))
        }
        None => "The violation concerns no single slot.".to_owned(),
    };
    let (needed, what) = (failure.plan.faults.len(), &failure.what);
    (
        format!("It also fails with {needed} of its {planned} faults; add --trace to list them.\n{history}\n{what}"),
        failure,
    )
}

/// Removes each fault without which the same invariant still fails, beginning with the last fault.
fn shrink(engine: EngineKind, mut failure: Box<Failure>) -> Box<Failure> {
    for position in (0..failure.plan.faults.len()).rev() {
        let mut plan = failure.plan.clone();
        plan.faults.remove(position);
        match run_plan_with_trace(engine, &failure.case, &failure.knobs, &plan, 1).0 {
            Err(shorter) if shorter.property() == failure.property() => failure = shorter,
            _ => {}
        }
    }
    failure
}

fn replay(engine: EngineKind, failure: &Failure) -> Vec<(MonoTime, Event)> {
    let Ok(mut run) = Run::new(engine, &failure.case, &failure.knobs, &failure.plan, REPLAYED_EVENTS_MAX) else {
        return Vec::new();
    };
    // The outcome is known.
    let _ = catch_unwind(AssertUnwindSafe(|| run.execute()));
    run.world.trace().take()
}

/// Keeps the writes and commits of the slot, and the crashes, restarts and hard states around them.
fn slot_history(events: Vec<(MonoTime, Event)>, slot: LogIndex) -> Vec<(MonoTime, Event)> {
    let of_slot = |entries: &[SharedEntry]| Vec::from_iter(entries.iter().filter(|it| it.index == slot).cloned());
    let narrow = |event| match event {
        Event::Wrote(node, write) => {
            let (entries, remove_from) = (of_slot(&write.entries), write.remove_from.filter(|from| *from <= slot));
            let matters = !entries.is_empty() || remove_from.is_some() || write.hard_state.is_some();
            let write = Write { entries: entries.into(), remove_from, slot_states: Default::default(), ..write };
            matters.then_some(Event::Wrote(node, write))
        }
        Event::Committed(node, entries) => {
            Some(of_slot(&entries)).filter(|it| !it.is_empty()).map(|it| Event::Committed(node, it))
        }
        Event::Crashed { .. } | Event::Restarted(..) => Some(event),
        _ => None,
    };
    let mut history: Vec<_> = events.into_iter().filter_map(|(at, event)| Some((at, narrow(event)?))).collect();
    let first = history.iter().position(|(_, it)| matches!(it, Event::Wrote(_, write) if !write.entries.is_empty()));
    history.split_off(first.unwrap_or(history.len()).saturating_sub(EARLIER_EVENTS_MAX))
}
