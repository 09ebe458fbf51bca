//! Sets the latencies of a plan with regions beside their physical limit: the round trip to the nearest majority.

use compare::units::ratio;

use super::document::{Document, Text};
use super::plots::Plots;
use super::words;
use crate::figure::Figure;
use crate::plan::{CLOUD_REGIONS_SOURCE, Case, Subject};
use crate::results::Experiment;

const FIGURES: [Figure; 2] = [Figure::PutP50Us, Figure::GetP50Us];

/// Writes nothing unless a case has clients in several regions, or names cloud regions.
pub(super) fn write(plots: &Plots<'_>, document: &mut Document) {
    let plan = &plots.runs[0].1.plan;
    if plan.cases.iter().any(Case::has_cloud_regions) {
        document.paragraph(Text::new(CLOUD_REGIONS_SOURCE));
    }
    let mut rows = Vec::new();
    for case in plan.measured_cases() {
        for (prefix, run) in plots.runs {
            rows.extend(plan.subjects.iter().filter_map(|subject| row(prefix, run, case, subject)));
        }
    }
    if rows.is_empty() {
        return;
    }
    document.details("Distance from the lower bound", true, |document| {
        document.paragraph(Text::new(
            "A write that a majority stores takes at least the round trip from its region to the nearest majority. A smaller \
             write quorum, or a read with a lease, can be faster. The table has the means of the regions' medians.",
        ));
        document.plots(Vec::from_iter(FIGURES.into_iter().filter_map(|figure| plots.of_regions(figure))));
        document.table(&["case and subject", "lower bound", "put", "get"], rows);
    });
}

fn row(prefix: &str, run: &Experiment, case: &Case, subject: &Subject) -> Option<Vec<Text>> {
    let regions = Vec::from_iter(run.plan.derived_cases(case));
    let mean = |of: &dyn Fn(&Case) -> Option<f64>| {
        let sum: f64 = regions.iter().map(|region| of(region)).sum::<Option<_>>()?;
        (!regions.is_empty()).then(|| sum / regions.len() as f64)
    };
    let bound_us = mean(&Case::nearest_majority_us)?;
    let latencies = FIGURES.map(|figure| mean(&|region| run.summary(figure, (&subject.name, &region.name))?.center()));
    let show = |us| Figure::PutP50Us.show(us);
    let cell = |us: f64| {
        let relative = if bound_us > 0.0 { format!("{} the bound", ratio(us / bound_us)) } else { String::new() };
        Text::new(&(show(us) + words::origin(run))).note(&relative)
    };
    let mut row = vec![Text::new(&format!("{prefix}{}: {}", case.name, subject.name)), Text::new(&show(bound_us))];
    row.extend(latencies.map(|us| us.map_or(Text::new("–"), cell)));
    latencies.iter().any(Option::is_some).then_some(row)
}
