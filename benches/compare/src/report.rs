//! Writes `index.html`, a page without scripts; `summary.md`, which has the findings without plots; and each plot as a
//! file in `plots`.
//!
//! ```text
//!   section ─┬─ answer                    the winner of each case
//!            ├─ sentences ── words        what a plan found, in three sentences
//!            ├─ papers                    published figures beside ours, in place of these two
//!            ├─ ranking                   the features by their speed, in place of these two and the plots
//!            ├─ calibration               a simulation beside a real run
//!            ├─ plots ────── svg, axis
//!            ├─ regions ──── plots        the latencies beside their lower bound
//!            ├─ leader                    the leader's CPU time, and the ceiling of a larger node
//!            ├─ pods                      the machines and the round trips of a run in Kubernetes
//!            └─ tables ───── words
//! ```

mod answer;
mod axis;
mod calibration;
mod document;
mod leader;
mod papers;
mod plots;
mod pods;
mod ranking;
mod regions;
mod section;
mod sentences;
mod svg;
mod tables;
mod words;

use std::cmp::Reverse;
use std::fs;
use std::path::Path;

use compare::BoxError;

use self::document::{Document, Text};
pub(crate) use self::pods::shared_machines;
use self::section::Section;
use crate::results::{Experiment, Results};

const HOW_TO_READ: [&str; 6] = [
    "A winner is better than the other subjects in the plan's primary figure. Subjects tie if no difference was seen, or \
     if it is below 1 %.",
    "A simulated figure comes from a model in virtual time, in which each node has its own machine. A round is a seed, so \
     an interval covers the differences between seeds, and not the error of the model. There is no A/A comparison.",
    "A figure is the geometric mean over the rounds, or the arithmetic mean if a round has a zero or the figure counts rare events. Brackets are 95 % \
     bootstrap intervals, which need three rounds. A figure that is a maximum in each round has its median and its \
     maximum over the rounds.",
    "A ratio (×) is against the baseline in the same round. On real processes, the baseline runs twice: this A/A comparison shows the \
     noise. A subject is better or worse if its interval excludes 1, and its ratio is further from 1 than the A/A ratio. \
     If the baseline's two runs differ, the subject must differ from both. About one interval in twenty misses the true value.",
    "A subject did not recover if it did not serve steadily in the last 500 ms of the window. Its times then depend on \
     the window, so they have no ratio. A failed operation counts with its timeout.",
    "A prediction is confirmed if all its intervals are within their bounds, and refuted if one interval is wholly \
     outside. The bounds of a maximum hold for every round. The bounds are the plan's, not the source's.",
];

/// Writes the report. It begins with one of the plans that this run has `named`.
pub(crate) fn write(results: &Results, other: Option<&Results>, named: &[String], out: &Path) -> Result<(), BoxError> {
    let mut experiments: Vec<(&String, &Experiment)> = results.experiments.iter().collect();
    let number = |name: &str| name.split('-').next().and_then(|digits| digits.parse::<u64>().ok());
    experiments.sort_by_key(|(name, _)| (!named.contains(name), number(name)));
    // The most thorough curve of latency against throughput comes first.
    let curve_ms = |experiment: &Experiment| {
        let case = experiment.plan.primary_case();
        if case.is_on_curve() && !experiment.rounds.is_empty() { case.window_ms } else { 0 }
    };
    let first = (0..experiments.len())
        .min_by_key(|at| (!named.contains(experiments[*at].0), Reverse(curve_ms(experiments[*at].1))));
    experiments[..first.map_or(0, |at| at + 1)].rotate_right(usize::from(first.is_some()));

    let mut document = Document::default();
    if experiments.len() > 1 && !papers::overview(&experiments, &mut document) {
        document.heading("overview", "Overview and contents");
        answer::overview(&experiments, &mut document);
    }
    for (name, experiment) in experiments {
        Section::new(name, experiment, other).write(&mut document);
    }
    document.heading("data", "The data");
    document.paragraph(Text::link("results.json", "results.json").then(Text::new(" has the figures of every round.")));
    document.details("Other files", false, |document| {
        let text = " has the same figures as a table, and the folder plots has every plot. A run also writes the \
                    latencies of every point to the folder histograms.";
        document.paragraph(Text::link("points.csv", "points.csv").then(Text::new(text)));
    });
    document.details("How to read this", true, |document| {
        HOW_TO_READ.iter().for_each(|text| document.paragraph(Text::new(text)));
    });
    save(document, out)
}

fn save(document: Document, out: &Path) -> Result<(), BoxError> {
    let plots = out.join("plots");
    if plots.exists() {
        fs::remove_dir_all(&plots)?;
    }
    fs::create_dir(&plots)?;
    for plot in &document.plots {
        fs::write(plots.join(&plot.file), &plot.svg)?;
    }
    fs::write(out.join("index.html"), include_str!("report/head.html").to_owned() + &document.html)?;
    Ok(fs::write(out.join("summary.md"), document.markdown.trim_start())?)
}
