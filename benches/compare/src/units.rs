//! Formats figures with three significant digits and a unit.

/// The unit of a figure. Times are in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Time,
    Rate,
    Bytes,
    Count,
    /// A share of 1, which is shown as a percentage.
    Share,
}

impl Unit {
    /// Formats a value in the largest unit that suits it.
    pub fn show(self, value: f64) -> String {
        let (divisor, suffix) = self.scale(value);
        digits(value / divisor) + suffix
    }

    fn scale(self, value: f64) -> (f64, &'static str) {
        let steps: &[(f64, f64, &str)] = match self {
            Unit::Time if value.is_infinite() => &[],
            // Each threshold is the value at which three digits round up to the next unit.
            Unit::Time => &[(999_500.0, 1e6, " s"), (999.5, 1e3, " ms"), (0.0, 1.0, " µs")],
            Unit::Bytes => {
                const KIB: f64 = 1024.0;
                &[
                    (KIB * KIB * KIB, KIB * KIB * KIB, " GiB"),
                    (KIB * KIB, KIB * KIB, " MiB"),
                    (KIB, KIB, " KiB"),
                    (0.0, 1.0, " B"),
                ]
            }
            Unit::Rate => &[(0.0, 1.0, "/s")],
            Unit::Share => &[(0.0, 0.01, " %")],
            Unit::Count => &[],
        };
        let step = steps.iter().find(|(from, ..)| value.abs() >= *from);
        step.map_or((1.0, ""), |(_, divisor, suffix)| (*divisor, *suffix))
    }
}

/// Formats three significant digits, with thousands separators.
fn digits(value: f64) -> String {
    if !value.is_finite() {
        return if value.is_nan() { "–" } else { "never" }.to_owned();
    }
    let short = format!("{value:.2e}");
    let exponent: i32 = short.split_once('e').and_then(|(_, exponent)| exponent.parse().ok()).unwrap_or_default();
    let value_of_three: f64 = short.parse().unwrap_or(value);
    if value.fract() == 0.0 || exponent >= 2 {
        return whole(value_of_three as u64);
    }
    format!("{value_of_three:.*}", (2 - exponent).clamp(0, 6) as usize)
}

/// Formats a whole number in full, with thousands separators.
pub fn whole(value: u64) -> String {
    let plain = value.to_string();
    let mut grouped = String::new();
    for (index, digit) in plain.chars().enumerate() {
        if index > 0 && (plain.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Formats a share of 1 as a percentage.
pub fn percent(share: f64) -> String {
    let percent = format!("{:.1}", share * 100.0);
    format!("{} %", percent.strip_suffix(".0").unwrap_or(&percent))
}

/// Formats a ratio with a multiplication sign.
pub fn ratio(ratio: f64) -> String {
    match ratio {
        ratio if ratio.is_infinite() => "∞ ×".to_owned(),
        ratio if ratio >= 10.0 => format!("{} ×", digits(ratio)),
        ratio => format!("{ratio:.2} ×"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_three_digits_and_a_unit() {
        for (unit, value, expected) in [
            (Unit::Time, 312.0, "312 µs"),
            (Unit::Time, 1_234.0, "1.23 ms"),
            (Unit::Time, 999.7, "1.00 ms"),
            (Unit::Time, 2_000.0, "2 ms"),
            (Unit::Time, 1_023_400.0, "1.02 s"),
            (Unit::Time, f64::INFINITY, "never"),
            (Unit::Rate, 12_345.0, "12,300/s"),
            (Unit::Bytes, 1_536.0, "1.50 KiB"),
            (Unit::Count, 0.125, "0.125"),
            (Unit::Count, 9.999, "10.0"),
            (Unit::Count, 0.0, "0"),
        ] {
            assert_eq!(unit.show(value), expected);
        }
        assert_eq!(whole(1_234_567), "1,234,567");
        assert_eq!((percent(0.9512), percent(0.14)), ("95.1 %".to_owned(), "14 %".to_owned()));
    }
}
