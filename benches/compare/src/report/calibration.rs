//! Shows a simulation beside a real run of the same plan, and marks the figures in which they disagree.

use compare::units::{Unit, percent, ratio};

use super::document::{Document, Text};
use super::words;
use crate::analysis::Summary;
use crate::figure::Figure;
use crate::results::Experiment;

/// The shares by which a simulated count and a simulated time may differ from the real ones.
const COUNT_TOLERANCE: f64 = 0.05;
const TIME_TOLERANCE: f64 = 0.2;

pub(super) fn write(real: &Experiment, simulated: &Experiment, document: &mut Document) {
    let (plan, mut rows, mut agreeing) = (&simulated.plan, Vec::new(), 0);
    for case in &plan.cases {
        for (figure, subject) in
            plan.figures.iter().flat_map(|it| plan.subjects.iter().map(move |subject| (*it, subject)))
        {
            let of = (subject.name.as_str(), case.name.as_str());
            // Without an event, the longest pause of a real run is the longest disturbance of its machine.
            let is_wanted = figure != Figure::PauseUs || case.expects_recovery();
            let both = real.summary(figure, of).zip(simulated.summary(figure, of)).filter(|_| is_wanted);
            let Some((real, simulated)) = both else { continue };
            let (verdict, agrees) = judge(figure, real, simulated);
            let cell = |summary| {
                let (value, note) = words::summary(figure, summary);
                Text::new(&value).note(&note)
            };
            let name = Text::new(&format!("{}: {}", case.name, subject.name)).note(figure.label());
            rows.push(vec![
                name,
                cell(real),
                cell(simulated),
                if agrees { Text::new(&verdict) } else { Text::strong(&verdict) },
            ]);
            agreeing += usize::from(agrees);
        }
    }
    let (counts, times) = (percent(COUNT_TOLERANCE), percent(TIME_TOLERANCE));
    document.paragraph(Text::new(&format!(
        "The simulation agrees with the real run in {agreeing} of {} figures: counts within {counts}, and times and rates within {times}.",
        rows.len()
    )));
    document.table(&["case and subject", "real", "simulated", "simulated ÷ real"], rows);
}

/// Returns the ratio in words, and whether it is within its tolerance.
fn judge(figure: Figure, real: Summary, simulated: Summary) -> (String, bool) {
    let tolerance = if matches!(figure.unit(), Unit::Time | Unit::Rate) { TIME_TOLERANCE } else { COUNT_TOLERANCE };
    match (real.center(), simulated.center()) {
        (None, None) => ("neither always recovered".to_owned(), true),
        (Some(real), Some(simulated)) if real == simulated => ("equal".to_owned(), true),
        (Some(real), Some(simulated)) => (ratio(simulated / real), (simulated / real - 1.0).abs() <= tolerance),
        _ => ("only one always recovered".to_owned(), false),
    }
}
