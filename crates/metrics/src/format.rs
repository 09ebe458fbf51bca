//! The two text formats of Prometheus.

/// A text format for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The Prometheus text format 0.0.4, which every scraper reads.
    Classic,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

impl Format {
    /// Chooses the format for an `Accept` header: OpenMetrics if the header names it and does not prefer plain text
    /// (RFC 9110 §12.5.1), and the classic format otherwise.
    pub fn accepted(accept: &str) -> Format {
        let quality = |media_type: &str| {
            let of_range = |range: &str| {
                let mut parts = range.split(';').map(str::trim);
                parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
                parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse::<f32>().ok()
            };
            accept.split(',').filter_map(of_range).fold(0.0, f32::max)
        };
        let open_metrics = quality("application/openmetrics-text");
        if open_metrics > 0.0 && open_metrics >= quality("text/plain") { Format::OpenMetrics } else { Format::Classic }
    }

    /// Returns the value of the `Content-Type` header for this format.
    pub fn content_type(self) -> &'static str {
        match self {
            Format::Classic => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Converts the OpenMetrics output of `prometheus-client` to the classic format. The samples are the same, but the
/// classic format includes the suffix in a counter's name, and has neither the type `info` nor `# EOF`.
pub(crate) fn to_classic(open_metrics: &str) -> String {
    let (mut text, mut help) = (String::with_capacity(open_metrics.len()), "");
    for line in open_metrics.lines() {
        let after = |prefix: &str| line.strip_prefix(prefix)?.split_once(' ');
        if let Some((_, found)) = after("# HELP ") {
            help = found;
        } else if let Some((name, kind)) = after("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            text.extend([line, "\n"]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_metrics_is_sent_only_if_it_is_preferred() {
        for (accept, format) in [
            ("", Format::Classic),
            ("*/*", Format::Classic),
            ("application/openmetrics-text;q=0", Format::Classic),
            ("application/openmetrics-text; q=0.4, text/plain", Format::Classic),
            ("application/openmetrics-text", Format::OpenMetrics),
            ("text/plain;version=0.0.4;q=0.3, Application/OpenMetrics-Text;version=1.0.0;q=0.5", Format::OpenMetrics),
        ] {
            assert_eq!(Format::accepted(accept), format, "{accept}");
        }
    }

    #[test]
    fn the_classic_format_names_a_family_like_its_samples() {
        let open_metrics = "# HELP a An a\n# TYPE a counter\na_total 1\n# HELP b B\n# TYPE b info\nb_info 1\n# EOF\n";
        let classic =
            "# HELP a_total An a\n# TYPE a_total counter\na_total 1\n# HELP b_info B\n# TYPE b_info gauge\nb_info 1\n";
        assert_eq!(to_classic(open_metrics), classic);
    }
}
