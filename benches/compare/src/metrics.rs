//! Reads the counters of a node: `GET /metrics`, in the text format of Prometheus.

use std::collections::BTreeMap;

use benches::BoxError;
use local_cluster::LocalCluster;

/// Each counter summed over its labels and over nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counters(BTreeMap<String, f64>);

impl Counters {
    /// Fetches the counters of these nodes.
    pub(crate) async fn ask(
        cluster: &LocalCluster,
        nodes: impl IntoIterator<Item = u64>,
    ) -> Result<Counters, BoxError> {
        let mut text = String::new();
        for id in nodes {
            text += &cluster.fetch(id, "/metrics").await?;
        }
        Ok(parse(&text))
    }

    /// Returns the growth of `quorate_NAME_total`. Fails if the nodes lack it.
    pub(crate) fn since(&self, earlier: &Counters, name: &str) -> Result<f64, BoxError> {
        let name = format!("quorate_{name}_total");
        let (later, earlier) = self.0.get(&name).zip(earlier.0.get(&name)).ok_or(format!("/metrics lacks {name}"))?;
        Ok(later - earlier)
    }
}

/// Parses lines such as `name{label="x"} 12`; a comment begins with `#`.
fn parse(text: &str) -> Counters {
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
    Counters(sums)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_with_labels_is_summed_over_them() {
        let text = "# TYPE quorate_sent_bytes counter\nquorate_sent_bytes_total{lane=\"control\"} 10\n\
            quorate_sent_bytes_total{lane=\"bulk\",note=\"a } b\"} 32 1700000000\nquorate_log_syncs_total 7\n# EOF\n";
        let earlier = parse("quorate_sent_bytes_total 0\nquorate_log_syncs_total 2\n");
        let grown = ["sent_bytes", "log_syncs", "log_writes"].map(|name| parse(text).since(&earlier, name).ok());
        assert_eq!(grown, [Some(42.0), Some(5.0), None]);
    }

    #[test]
    fn lines_without_a_number_are_skipped() {
        assert!(parse("not found\n\nname{open 1\n").0.is_empty());
    }
}
