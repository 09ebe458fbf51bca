//! The metrics of a node: `GET /metrics`, in the text format of Prometheus.

use std::collections::BTreeMap;

/// Each metric of one node, summed over its labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Parses lines such as `name{label="x"} 12`; a comment begins with `#`.
    pub(super) fn parse(text: &str) -> Metrics {
        let mut sums = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, rest) = match line.split_once('{') {
                Some((name, rest)) => (name, rest.rsplit_once('}').map_or("", |(_, rest)| rest)),
                None => line.split_once(' ').unwrap_or((line, "")),
            };
            // A time may follow the value.
            if let Some(value) = rest.split_whitespace().next().and_then(|value| value.parse::<f64>().ok()) {
                *sums.entry(series.to_owned()).or_default() += value;
            }
        }
        Metrics(sums)
    }

    pub(super) fn get(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied()
    }

    /// Returns the growth of a metric, or `None` if the node lacks it.
    pub(super) fn since(&self, earlier: &Metrics, name: &str) -> Option<f64> {
        Some(self.get(name)? - earlier.get(name)?)
    }
}

/// Returns the growth of `quorate_NAME_total`, summed over the nodes, or `None` if a node lacks it.
pub(super) fn growth(before: &[Metrics], after: &[Metrics], name: &str) -> Option<f64> {
    before.iter().zip(after).map(|(before, after)| after.since(before, &format!("quorate_{name}_total"))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_with_labels_is_summed_over_them() {
        let text = "# TYPE quorate_sent_bytes counter\nquorate_sent_bytes_total{lane=\"control\"} 10\n\
            quorate_sent_bytes_total{lane=\"bulk\",note=\"a } b\"} 32 1700000000\nquorate_log_syncs_total 7\n# EOF\n";
        let (before, after) =
            ([Metrics::parse("quorate_sent_bytes_total 0\nquorate_log_syncs_total 2\n")], [Metrics::parse(text)]);
        let grown = ["sent_bytes", "log_syncs", "log_writes"].map(|name| growth(&before, &after, name));
        assert_eq!(grown, [Some(42.0), Some(5.0), None]);
    }

    #[test]
    fn lines_without_a_number_are_skipped() {
        assert!(Metrics::parse("not found\n\nname{open 1\n").0.is_empty());
    }
}
