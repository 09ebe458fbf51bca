//! Medians and ranges.

/// A figure over the valid rounds of one subject. An event that never ends counts as infinite.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
    pub rounds: usize,
}

impl Spread {
    /// Computes the spread of the values. Returns `None` if there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let values = sorted(values);
        Some(Spread { median: middle(&values)?, min: *values.first()?, max: *values.last()?, rounds: values.len() })
    }
}

fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.into_iter().filter(|value| !value.is_nan()).collect();
    values.sort_by(f64::total_cmp);
    values
}

fn middle(sorted: &[f64]) -> Option<f64> {
    let half = sorted.len() / 2;
    let upper = *sorted.get(half)?;
    // Two infinities have no mean.
    if sorted.len() % 2 == 1 || sorted[half - 1] == upper {
        return Some(upper);
    }
    Some((sorted[half - 1] + upper) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(values: &[f64]) -> Option<Spread> {
        Spread::of(values.iter().copied())
    }

    #[test]
    fn a_spread_has_median_and_range_and_what_never_happened_is_last() {
        assert_eq!(spread(&[3.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, max: 3.0, rounds: 3 }));
        assert_eq!(spread(&[]), None);
        let never = f64::INFINITY;
        for (values, expected) in [
            (vec![4.0, 1.0, 2.0, 3.0], 2.5),
            (vec![1.0, 2.0, never], 2.0),
            (vec![1.0, never, never], never),
            (vec![never; 2], never),
        ] {
            assert_eq!(spread(&values).map(|spread| spread.median), Some(expected));
        }
    }
}
