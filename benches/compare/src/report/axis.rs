//! The scale and the ticks of an axis.

use compare::units::Unit;

/// Values that differ by more than this factor get a logarithmic axis, where the plot allows it.
const LINEAR_RANGE_MAX: f64 = 30.0;
/// The maximum number of steps between ticks. Five labels fit on the narrowest screen.
const STEPS_MAX: f64 = 4.0;

pub(super) struct Axis {
    pub title: String,
    /// The start of the axis, which is zero on a linear axis.
    min: f64,
    max: f64,
    /// Each tick's value and label.
    pub ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Returns an axis from zero.
    pub(super) fn linear(title: &str, unit: Unit, values: impl Iterator<Item = f64>) -> Axis {
        let highest = values.filter(|value| value.is_normal() && *value > 0.0).reduce(f64::max).unwrap_or(1.0);
        // Bytes are shown in powers of 1,024, so their steps are round in those units.
        let base = if unit == Unit::Bytes { 1024_f64.powf(highest.log(1024.0).floor().max(0.0)) } else { 1.0 };
        let decade = base * 10_f64.powf((highest / base / STEPS_MAX).log10().floor());
        let steps = [1.0, 2.0, 2.5, 5.0].map(|factor| factor * decade);
        let step = steps.into_iter().find(|step| step * STEPS_MAX >= highest).unwrap_or(10.0 * decade);
        let count = (highest / step).ceil();
        Axis::new(title, unit, (0..=count as u32).map(|number| f64::from(number) * step).collect())
    }

    /// Returns a logarithmic axis if the values are positive and far apart, and otherwise a linear axis.
    pub(super) fn fitting(title: &str, unit: Unit, values: impl Iterator<Item = f64>) -> Axis {
        let values: Vec<f64> = values.filter(|value| value.is_finite()).collect();
        let Some((lowest, highest)) = logarithmic_range(&values) else {
            return Axis::linear(title, unit, values.into_iter());
        };
        let (first, last) = (lowest.log10().floor() as i32, highest.log10().ceil() as i32);
        let stride = (f64::from(last - first) / STEPS_MAX).ceil() as i32;
        let powers = (0..).map(|number| first + number * stride).take_while(|power| *power < last + stride);
        Axis::new(&format!("{title} (logarithmic)"), unit, powers.map(|power| 10_f64.powi(power)).collect())
    }

    /// Works like [`Axis::fitting`], but shows zeros at the start of a logarithmic axis, a decade below the other values.
    pub(super) fn from_zero(title: &str, unit: Unit, values: impl Iterator<Item = f64>) -> Axis {
        let (zeros, others): (Vec<f64>, Vec<f64>) = values.partition(|value| *value == 0.0);
        let Some((lowest, _)) = logarithmic_range(&others).filter(|_| !zeros.is_empty()) else {
            return Axis::fitting(title, unit, zeros.into_iter().chain(others));
        };
        let mut axis = Axis::fitting(title, unit, others.into_iter().chain([lowest / 10.0]));
        axis.ticks[0].1 = "0".to_owned();
        axis
    }

    /// Returns the axis of a sweep, which has a tick at each value.
    pub(super) fn at_values(title: &str, values: &[f64]) -> Axis {
        let highest = values.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
        let (min, max) = logarithmic_range(values).unwrap_or((0.0, highest));
        let title = if min > 0.0 { format!("{title} (logarithmic)") } else { title.to_owned() };
        Axis { title, min, max, ticks: values.iter().map(|value| (*value, value.to_string())).collect() }
    }

    /// `ticks` has at least two values, in ascending order.
    fn new(title: &str, unit: Unit, ticks: Vec<f64>) -> Axis {
        let (min, max) = (ticks[0], ticks[ticks.len() - 1]);
        let label = |tick: f64| if tick == 0.0 { "0".to_owned() } else { without_zeros(&unit.show(tick)) };
        Axis { title: title.to_owned(), min, max, ticks: ticks.into_iter().map(|tick| (tick, label(tick))).collect() }
    }

    /// Returns the position of a value, from 0 to 1.
    pub(super) fn share(&self, value: f64) -> f64 {
        let share = if self.min == 0.0 { value / self.max } else { (value / self.min).log(self.max / self.min) };
        share.clamp(0.0, 1.0)
    }
}

fn logarithmic_range(values: &[f64]) -> Option<(f64, f64)> {
    let (lowest, highest) = (values.iter().copied().reduce(f64::min)?, values.iter().copied().reduce(f64::max)?);
    (lowest > 0.0 && highest > LINEAR_RANGE_MAX * lowest).then_some((lowest, highest))
}

/// Removes the trailing zeros of a fraction: "2.50 ms" becomes "2.5 ms".
fn without_zeros(label: &str) -> String {
    let (number, unit) = label.split_at(label.find([' ', '/']).unwrap_or(label.len()));
    let number = if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number };
    format!("{number}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_cover_the_values() {
        for (unit, values, labels) in [
            (Unit::Time, &[900.0, 9_100.0][..], &["0", "2.5 ms", "5 ms", "7.5 ms", "10 ms"][..]),
            (Unit::Time, &[400.0, 70_000.0], &["100 µs", "1 ms", "10 ms", "100 ms"]),
            (Unit::Bytes, &[3e6], &["0", "1 MiB", "2 MiB", "3 MiB"]),
            (Unit::Count, &[0.0], &["0", "0.25", "0.5", "0.75", "1"]),
        ] {
            let axis = Axis::fitting("", unit, values.iter().copied());
            assert_eq!(axis.ticks.iter().map(|tick| tick.1.as_str()).collect::<Vec<_>>(), labels);
        }
    }
}
