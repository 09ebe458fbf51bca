//! Sums up the faults, operations and findings of all clusters.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::run::{Report, Run};
use crate::schedule::Profile;

#[derive(Debug, Default)]
pub(crate) struct Summary {
    clusters: u64,
    ran: Duration,
    faults: BTreeMap<String, u64>,
    operations: BTreeMap<&'static str, u64>,
    longest_outage: Duration,
    resources: Vec<String>,
    rates: Vec<String>,
    found: Vec<(Run, Report)>,
}

impl Summary {
    pub(crate) fn add(&mut self, run: &Run, report: Report) {
        self.clusters += 1;
        self.ran += run.duration;
        for (fault, count) in &report.faults {
            *self.faults.entry(fault.clone()).or_default() += count;
        }
        for (interface, count) in &report.operations {
            *self.operations.entry(interface).or_default() += count;
        }
        self.longest_outage = self.longest_outage.max(report.longest_outage);
        self.resources.extend(report.resources.iter().map(|line| format!("{}, {line}", run.engine)));
        if let Some(rate) = report.operations_per_second {
            self.rates.push(format!("{}: {rate:.0} successful operations per second", run.engine));
        }
        if !report.findings.is_empty() {
            self.found.push((run.clone(), report));
        }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.found.is_empty()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{} clusters, {:.1} minutes", self.clusters, self.ran.as_secs_f64() / 60.0)?;
        counts(f, "faults", &self.faults)?;
        counts(f, "operations", &self.operations)?;
        writeln!(f, "longest time from a fault to a write: {:.1} s", self.longest_outage.as_secs_f64())?;
        self.rates.iter().chain(&self.resources).try_for_each(|line| writeln!(f, "{line}"))?;
        if self.is_clean() {
            return writeln!(f, "nothing found");
        }
        for (Run { engine, seed, duration, profile, throttle, store_mb }, report) in &self.found {
            let minutes = duration.as_secs_f64() / 60.0;
            let target = match profile {
                Profile::Changing => "soak".to_owned(),
                Profile::Long => format!("soak-long THROTTLE={throttle} STORE_MB={store_mb}"),
            };
            writeln!(
                f,
                "\nFOUND with {engine}; repeat: make {target} ENGINE={engine} SEED={seed} MINUTES={minutes:.1}"
            )?;
            for finding in &report.findings {
                writeln!(f, "  {:6.1} s  {}", finding.at.as_secs_f64(), finding.what)?;
            }
            if let Some(directory) = &report.directory {
                writeln!(f, "  logs, data and history: {}", directory.display())?;
            }
        }
        Ok(())
    }
}

/// Writes a line such as `12 faults: kill 5, pause 7`.
fn counts(f: &mut fmt::Formatter<'_>, what: &str, counts: &BTreeMap<impl fmt::Display, u64>) -> fmt::Result {
    let parts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    writeln!(f, "{} {what}: {}", counts.values().sum::<u64>(), parts.join(", "))
}
