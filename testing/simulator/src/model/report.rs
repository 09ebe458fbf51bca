//! Runs the search and reports its result.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use consensus_api::EngineError;
use stateright::{Checker, Expectation, HasDiscoveries};

use crate::model::cluster::Cluster;
use crate::model::searchable::Searchable;
use crate::model::slot::Slot;
use crate::model::{Checkable, Invariant, Scope};

const LOOK_EVERY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug)]
pub struct Finding {
    pub property: &'static str,
    /// Whether the finding violates an invariant. Otherwise it shows that an expected state is reachable.
    pub is_violation: bool,
    pub path: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Report {
    pub engine: &'static str,
    pub scope: Scope,
    /// A description of the bounds that apply to the model.
    pub bounds: String,
    pub states: usize,
    pub steps: usize,
    /// The length of the longest path taken. A shorter path to the same state may exist.
    pub depth: usize,
    /// The number of distinct node states.
    pub local_states: usize,
    /// The descriptions of all distinct messages that were sent.
    pub messages: Vec<String>,
    pub is_complete: bool,
    pub findings: Vec<Finding>,
    /// Expected states that were not reached.
    pub unreached: Vec<&'static str>,
    pub elapsed: Duration,
}

impl Report {
    /// Whether no invariant was violated and all expected states were reached.
    pub fn is_good(&self) -> bool {
        self.unreached.is_empty() && self.violations().next().is_none()
    }

    pub fn violations(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.is_violation)
    }

    pub fn found(&self, invariant: Invariant) -> Option<&Finding> {
        self.violations().find(|finding| finding.property == invariant.property())
    }
}

/// Searches the whole scope. Calls `progress` regularly with the number of states. Fails if the engine does not start
/// on an empty disk.
#[inline(never)]
pub fn check<P: Checkable>(scope: Scope, progress: &dyn Fn(usize)) -> Result<Report, EngineError> {
    Ok(explore(Cluster::<P>::new(scope)?, progress))
}

/// Searches one slot of QuePaxa with all priorities. Calls `progress` regularly with the number of states. The bounds
/// are the scope's `slot_scope`, `last_step` and `crashes`.
pub fn check_slot(scope: Scope, progress: &dyn Fn(usize)) -> Report {
    explore(Slot::new(scope), progress)
}

fn explore<M: Searchable>(model: M, progress: &dyn Fn(usize)) -> Report {
    let scope = model.scope();
    let wanted = |invariant: Invariant| HasDiscoveries::AnyOf(BTreeSet::from([invariant.property()]));
    let until = scope.seek.map_or(HasDiscoveries::AnyFailures, wanted);
    let (is_depth_first, threads) = (scope.depth_first, scope.threads.max(1));
    let search = model.checker().threads(threads).finish_when(until);
    if is_depth_first { watch(search.spawn_dfs(), progress) } else { watch(search.spawn_bfs(), progress) }
}

/// Waits for the search, and stops it at the bound.
fn watch<M: Searchable>(mut search: impl Checker<M>, progress: &dyn Fn(usize)) -> Report {
    let begin = Instant::now();
    let mut is_stopped = false;
    let threads = search.handles();
    while threads.iter().any(|thread| !thread.is_finished()) {
        std::thread::sleep(LOOK_EVERY);
        let states = search.unique_state_count();
        progress(states);
        if states >= search.model().scope().max_states {
            is_stopped = true;
            search.model().set_stopped(true);
        }
    }
    for thread in threads {
        if let Err(panic) = thread.join() {
            std::panic::resume_unwind(panic);
        }
    }
    // The paths to the findings are reconstructed from here on.
    search.model().set_stopped(false);
    report(&search, is_stopped, begin.elapsed())
}

fn report<M: Searchable>(search: &impl Checker<M>, is_stopped: bool, elapsed: Duration) -> Report {
    let model = search.model();
    let mut discoveries = search.discoveries();
    let (mut findings, mut unreached) = (Vec::new(), Vec::new());
    for property in model.properties() {
        let is_violation = property.expectation != Expectation::Sometimes;
        match discoveries.remove(property.name) {
            Some(path) => {
                let path = path.into_actions().into_iter().map(|choice| model.describe(choice)).collect();
                findings.push(Finding { property: property.name, is_violation, path });
            }
            None if !is_violation => unreached.push(property.name),
            None => {}
        }
    }
    Report {
        engine: model.engine(),
        scope: model.scope().clone(),
        bounds: model.bounds(),
        states: search.unique_state_count(),
        steps: search.state_count(),
        depth: search.max_depth(),
        local_states: model.local_states(),
        messages: model.messages(),
        is_complete: !is_stopped && findings.iter().all(|finding| !finding.is_violation),
        findings,
        unreached,
        elapsed,
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.elapsed.as_secs_f64();
        let extent = if self.is_complete { "complete" } else { "not complete" };
        writeln!(f, "{}: {}: {extent}", self.engine, self.bounds)?;
        writeln!(
            f,
            "  {} states, {} steps, paths of up to {} steps, in {seconds:.1} s ({:.0} states/s)",
            self.states,
            self.steps,
            self.depth,
            self.states as f64 / seconds
        )?;
        writeln!(f, "  {} states of one node, {} messages", self.local_states, self.messages.len())?;
        for finding in &self.findings {
            let word = if finding.is_violation { "VIOLATED" } else { "reached" };
            writeln!(f, "  {word}: {} ({} steps)", finding.property, finding.path.len())?;
            if finding.is_violation {
                finding.path.iter().try_for_each(|step| writeln!(f, "    {step}"))?;
            }
        }
        self.unreached.iter().try_for_each(|property| writeln!(f, "  never reached: {property}"))
    }
}
