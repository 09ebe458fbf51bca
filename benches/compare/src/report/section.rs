//! The section of one plan: the answer, three sentences and the main plots, and everything else folded.

use compare::units::{Unit, percent, ratio, whole};

use super::document::{Document, Text};
use super::plots::Plots;
use super::sentences::{loads, sentences};
use super::{answer, calibration, leader, papers, pods, ranking, regions, tables, words};
use crate::analysis::BUILT_IN_ENGINES;
use crate::estimate::POWER;
use crate::figure::Figure;
use crate::fit::read_model;
use crate::hosts::Machine;
use crate::plan::Subject;
use crate::results::{Conditions, Experiment, FailedPoint, Results};

const ZOOKEEPER_DIFFERENCES: &str = "Three differences favour ZooKeeper: it runs without TLS, it keeps all data in \
    memory, and its gets ask no quorum. They follow a sync, so they are stale only at a deposed leader. Two differences \
    favour the engines: ZooKeeper's client library passes responses through a second thread, and the first put of a key \
    takes two requests.";

pub(super) struct Section<'a> {
    name: &'a str,
    run: &'a Experiment,
    /// This run and the run of `--against`, each with the prefix of its rows.
    runs: Vec<(&'static str, &'a Experiment)>,
    /// Whether there is another run, which has not measured the same.
    lacks_other: bool,
}

impl<'a> Section<'a> {
    pub(super) fn new(name: &'a str, run: &'a Experiment, other: Option<&'a Results>) -> Section<'a> {
        let same =
            other.and_then(|other| other.experiments.get(name)).filter(|it| it.plan.has_the_same_points(&run.plan));
        let runs = match same {
            None => vec![("", run)],
            Some(same) if run.is_simulated() == same.is_simulated() => vec![("This run: ", run), ("Other run: ", same)],
            Some(same) => [run, same].map(|it| (if it.is_simulated() { "Simulated: " } else { "Real: " }, it)).to_vec(),
        };
        Section { name, run, runs, lacks_other: other.is_some() && same.is_none() }
    }

    pub(super) fn write(&self, document: &mut Document) {
        let (plan, plots) = (&self.run.plan, Plots { name: self.name, runs: &self.runs });
        document.heading(self.name, if plan.question.is_empty() { self.name } else { &plan.question });
        if plan.times_features() {
            self.runs.iter().for_each(|(prefix, run)| ranking::write(prefix, run, document));
            return self.write_ending(document);
        }
        if let Some(paper) = &plan.paper {
            papers::write(paper, self.run, document);
        } else {
            answer::write(&self.runs, document);
            for (prefix, run) in &self.runs {
                document.paragraph(Text::new(&format!("{prefix}{}", sentences(run))));
            }
        }
        self.runs.iter().for_each(|(prefix, run)| answer::warn_if_busy(prefix, run, document));
        self.runs.iter().for_each(|(prefix, run)| pods::warn_if_shared(prefix, &run.conditions, document));
        if self.run.points().next().is_some() {
            document.paragraph(Text::new(&loads(self.run)));
        }
        let (main, others) = plots.main_and_others();
        document.plots(main);
        if !plan.remark.is_empty() {
            document.paragraph(Text::new(&plan.remark));
        }
        if plan.subjects.iter().any(Subject::is_zookeeper) {
            document.paragraph(Text::new(ZOOKEEPER_DIFFERENCES));
        }
        let of_mode = |is_simulated| self.runs.iter().map(|it| it.1).find(|run| run.is_simulated() == is_simulated);
        if let Some((real, simulated)) = of_mode(false).zip(of_mode(true)) {
            calibration::write(real, simulated, document);
        }
        if self.lacks_other {
            document.paragraph(Text::new("The other run lacks this plan, or has other subjects or cases in it."));
        }
        regions::write(&plots, document);
        for figure in &plan.figures {
            document.details(&words::title(*figure), *figure == plan.primary_figure(), |document| {
                document.plots(plots.of_figure(*figure));
                tables::figure(&self.runs, *figure, document);
            });
        }
        leader::write(&self.runs, document);
        if !others.is_empty() {
            document.details("More plots", false, |document| document.plots(others));
        }
        self.write_ending(document);
    }

    fn write_ending(&self, document: &mut Document) {
        let plan = &self.run.plan;
        if !plan.predictions.is_empty() {
            let outcomes = plan.predictions.iter().map(|claim| tables::outcome(self.run.judge(claim)).to_owned());
            document.details(&format!("Predictions: {}", words::list(outcomes.collect())), true, |document| {
                plan.predictions.iter().for_each(|claim| tables::prediction(&self.runs, claim, document));
            });
        }
        document.details("Method and conditions", true, |document| self.method(document));
    }

    fn method(&self, document: &mut Document) {
        let plan = &self.run.plan;
        let concurrent = if plan.concurrent && !self.run.is_simulated() {
            " The clusters of all subjects ran at the same time."
        } else {
            ""
        };
        document.paragraph(Text::new(format!("{}{concurrent}", plan.method).trim()));
        for (prefix, run) in self.runs.iter().filter(|(_, run)| !run.conditions.began.is_empty()) {
            document.paragraph(Text::new(&format!("{prefix}{}", conditions(&run.conditions))));
            pods::write(&run.conditions, document);
            document.paragraph(Text::new(&format!("{}{}", failed_operations(run), power(run).unwrap_or_default())));
            for FailedPoint { round, subject, case, error, .. } in &run.failures {
                document
                    .paragraph(Text::strong("Failed").note(&format!("{subject} in “{case}”, round {round}: {error}")));
            }
        }
        document.command(&self.command());
    }

    /// Returns the command that repeats the run. The results record a cost model, but not its file.
    fn command(&self) -> String {
        let plan = &self.run.plan;
        let target = if self.run.is_simulated() { "simulate" } else { "compare" };
        let has_engines =
            plan.subjects.iter().all(|it| it.program.is_some() || BUILT_IN_ENGINES.contains(&&*it.engine));
        let profile = if self.run.is_simulated() && !has_engines { " PROFILE=release" } else { "" };
        let Conditions { pods, placement, model, .. } = &self.run.conditions;
        let rounds = self.run.rounds.len();
        let mut flags = if pods.is_empty() { Vec::new() } else { vec![placement.to_string()] };
        flags.extend((rounds > 0 && rounds != plan.rounds()).then(|| format!("--rounds {rounds}")));
        flags.extend((model.is_some() && *model != read_model(None).ok()).then(|| "--model FILE".to_owned()));
        let flags = if flags.is_empty() { String::new() } else { format!(" FLAGS='{}'", flags.join(" ")) };
        format!("make {target} PLAN={}{profile}{flags}", plan.path.display())
    }
}

fn conditions(Conditions { began, commit, programs, machines, .. }: &Conditions) -> String {
    let programs = programs.iter().map(|it| format!("{} (SHA-256 {:.12})", it.version, it.digest));
    let machine = |Machine { name, processor, cores, kernel, disk, fsync_us, .. }: &Machine| {
        let fsync = Unit::Time.show(*fsync_us as f64);
        format!("On {name}: {cores} cores of {processor}, Linux {kernel}, {disk}, {fsync} per fsync.")
    };
    let machines: Vec<String> = machines.iter().map(machine).collect();
    format!(
        "Measured from {began}, at commit {commit}, with {}. {}",
        words::list(programs.collect()),
        machines.join(" ")
    )
}

fn failed_operations(run: &Experiment) -> String {
    let sum = |figure| run.points().filter_map(|point| point.figures.get(&figure)).sum::<f64>() as u64;
    match (sum(Figure::Operations), sum(Figure::FailedOperations)) {
        (0, 0) => String::new(),
        (succeeded, failed) => format!("{} operations succeeded, and {} failed. ", whole(succeeded), whole(failed)),
    }
}

/// Describes the power of comparing the first other subject with the baseline, if the plan has a power analysis.
fn power(run: &Experiment) -> Option<String> {
    let (plan, (effect, deviation)) = (&run.plan, run.plan.power_analysis()?);
    let (case, subject) = (&plan.primary_case().name, &plan.subjects.iter().find(|it| it.name != plan.baseline)?.name);
    let reached = run.ratio(plan.primary_figure(), (subject, case), (&plan.baseline, case)).and_then(|estimate| {
        let (power, detectable) = (percent(estimate.power(effect)?), ratio(estimate.detectable()?));
        Some(format!(
            " For {subject}, {} rounds reached a power of {power}, and could detect {detectable}.",
            estimate.rounds
        ))
    });
    Some(format!(
        "The plan is to detect {} with a power of {}, if a round's ratio varies by {}.{}",
        ratio(effect),
        percent(POWER),
        percent(deviation),
        reached.unwrap_or_default()
    ))
}
