//! Plots a dot with its interval for each case and subject. Positions are percentages, so text keeps its size at any
//! width.

use super::document::escape;
use super::{Question, title};
use crate::estimate::Estimate;
use crate::figure::Figure;

/// Means that differ by more than this factor get a logarithmic axis.
const LINEAR_RANGE_MAX: f64 = 30.0;
const LABEL_PX: usize = 22;
const MARK_PX: usize = 8;

struct Axis {
    /// The start of the axis, which is zero on a linear axis.
    min: f64,
    max: f64,
}

impl Axis {
    fn around(estimates: &[Estimate]) -> Axis {
        let means = || estimates.iter().map(|estimate| estimate.mean);
        let (least, most) = (means().fold(f64::INFINITY, f64::min), means().fold(0.0, f64::max));
        if least > 0.0 && most > LINEAR_RANGE_MAX * least {
            return Axis { min: 10_f64.powf(least.log10().floor()), max: 10_f64.powf(most.log10().ceil()) };
        }
        // One wide interval must not squeeze all dots together; it ends at the edge.
        let highest =
            estimates.iter().filter_map(|estimate| estimate.interval).fold(most, |max, (_, high)| max.max(high));
        let end = if most > 0.0 { highest.min(2.0 * most) } else { 1.0 };
        let step = 10_f64.powf(end.log10().floor());
        Axis { min: 0.0, max: (end / step).ceil() * step }
    }

    fn ticks(&self) -> Vec<f64> {
        if self.min == 0.0 {
            return [0.0, 0.25, 0.5, 0.75, 1.0].map(|share| share * self.max).into();
        }
        (0..12).map(|decade| self.min * 10_f64.powi(decade)).filter(|tick| *tick < 2.0 * self.max).collect()
    }

    fn position(&self, value: f64) -> String {
        let share = if self.min == 0.0 { value / self.max } else { (value / self.min).log(self.max / self.min) };
        format!("{:.1}%", 7.0 + 86.0 * share.clamp(0.0, 1.0))
    }
}

impl Question<'_> {
    /// Returns a legend and an SVG plot.
    pub(super) fn plot(&self, figure: Figure) -> String {
        let (subjects, mut y) = (self.plan.subjects(), 16);
        let (mut labels, mut marks) = (String::new(), Vec::new());
        for case in self.cases_with(figure) {
            labels += &format!("<line class='tick' x2='100%' y1='{0}' y2='{0}'/>", y + 7);
            y += LABEL_PX;
            labels += &format!("<text y='{}'>{}</text>", y - 2, escape(case));
            for (colour, subject) in subjects.iter().enumerate() {
                for (number, (_, run)) in self.runs.iter().enumerate() {
                    y += MARK_PX;
                    marks.extend(
                        run.mean(figure, (subject, case)).map(|mean| (mean, y, format!("s{colour} run{number}"))),
                    );
                }
            }
        }
        let axis = Axis::around(&marks.iter().map(|mark| mark.0).collect::<Vec<_>>());
        let mut html = "<p class='legend'>".to_owned();
        for (colour, subject) in subjects.iter().enumerate() {
            html += &format!("<span class='s{colour}'>● {}</span> ", escape(title(subject)));
        }
        html += if self.runs.len() > 1 { "<span>○ other run</span> " } else { "" };
        html += if axis.min > 0.0 { "<span>logarithmic axis</span>" } else { "" };
        html += &format!("</p><svg width='100%' height='{}' role='img' aria-label='{}'>", y + MARK_PX, figure.label());
        for tick in axis.ticks() {
            let (x, label) = (axis.position(tick), figure.show(tick));
            html += &format!(
                "<g class='tick'><line x1='{x}' x2='{x}' y1='18' y2='100%'/><text x='{x}' y='12'>{label}</text></g>"
            );
        }
        for (Estimate { mean, interval, .. }, y, class) in marks {
            let (low, high) = interval.unwrap_or((mean, mean));
            let [x, low, high] = [mean, low, high].map(|value| axis.position(value));
            html += &format!(
                "<g class='{class}'><line x1='{low}' x2='{high}' y1='{y}' y2='{y}'/><circle cx='{x}' cy='{y}' r='3'/></g>"
            );
        }
        html + &labels + "</svg>\n"
    }
}
