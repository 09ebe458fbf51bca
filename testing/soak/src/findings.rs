//! Records the problems that a run finds, and when each was found.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of findings for one cluster. Later findings are dropped.
const FINDINGS_MAX: usize = 100;

#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// The time since the cluster started.
    pub(crate) at: Duration,
    pub(crate) what: String,
}

/// The findings of one cluster.
#[derive(Debug)]
pub(crate) struct Findings {
    pub(crate) started: Instant,
    found: Mutex<Vec<Finding>>,
}

impl Findings {
    pub(crate) fn new() -> Findings {
        Findings { started: Instant::now(), found: Mutex::default() }
    }

    /// Records a finding and prints it at once.
    pub(crate) fn add(&self, what: String) {
        let at = self.started.elapsed();
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        if found.len() < FINDINGS_MAX {
            eprintln!("  {:6.1} s  FOUND: {what}", at.as_secs_f64());
            found.push(Finding { at, what });
        }
    }

    pub(crate) fn take(&self) -> Vec<Finding> {
        std::mem::take(&mut *self.found.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
