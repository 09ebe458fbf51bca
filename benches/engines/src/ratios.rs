//! The tables that end `make bench`: for each case, the time of every subject divided by the time of a baseline.
//!
//! The figures come from the files that criterion writes. A ratio's interval divides the opposite ends of the two
//! confidence intervals, so it contains the true ratio whenever both of them contain their true times.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tabwriter::TabWriter;
use walkdir::WalkDir;

use crate::BoxError;

/// The maximum number of subjects beside the baseline in one table, so that a line fits in 120 columns.
const COLUMNS_MAX: usize = 3;

/// The result of one subject in one case.
#[derive(Clone, Debug, PartialEq)]
pub struct Measurement {
    /// Criterion's group and parameter, such as `engine/3-nodes/256-B/64`.
    case: String,
    /// Criterion's function name.
    subject: String,
    time_ns: Estimate,
}

/// An estimate in criterion's `estimates.json`.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
struct Estimate {
    point_estimate: f64,
    confidence_interval: Interval,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
struct Interval {
    lower_bound: f64,
    upper_bound: f64,
}

/// Criterion's `estimates.json`.
#[derive(Deserialize)]
struct Estimates {
    mean: Estimate,
    slope: Option<Estimate>,
}

/// Criterion's `benchmark.json`.
#[derive(Deserialize)]
struct BenchmarkId {
    group_id: String,
    function_id: Option<String>,
    value_str: Option<String>,
}

/// Reads the results that criterion has written to `directory` since the given time, oldest first. Results of earlier
/// runs are left out, because a ratio between two runs mostly shows the state of the machine.
///
/// # Errors
/// Fails if a file of such a result cannot be read or has an unknown format.
pub fn read(directory: &Path, since: SystemTime) -> Result<Vec<Measurement>, BoxError> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for file in WalkDir::new(directory) {
        let file = file?;
        let modified = file.metadata()?.modified()?;
        if file.path().ends_with("new/benchmark.json") && modified >= since {
            found.push((modified, file.into_path()));
        }
    }
    found.sort();
    found.iter().map(|(_, path)| read_measurement(path)).collect()
}

fn read_measurement(id_path: &Path) -> Result<Measurement, BoxError> {
    let BenchmarkId { group_id, function_id, value_str } = read_json(id_path)?;
    let Estimates { mean, slope } = read_json(&id_path.with_file_name("estimates.json"))?;
    let case = match value_str {
        Some(parameter) => format!("{group_id}/{parameter}"),
        None => group_id,
    };
    // Criterion prints the same estimate.
    Ok(Measurement { case, subject: function_id.unwrap_or_default(), time_ns: slope.unwrap_or(mean) })
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, BoxError> {
    let read = || Ok::<T, BoxError>(serde_json::from_slice(&fs::read(path)?)?);
    read().map_err(|error| format!("cannot read criterion's result {}: {error}", path.display()).into())
}

/// Formats the ratios of `subjects` to `baseline`. Returns an empty text if no other subject was measured.
///
/// # Errors
/// Fails only if the columns cannot be aligned in memory.
pub fn tables(measurements: &[Measurement], subjects: &[&str], baseline: &str) -> Result<String, BoxError> {
    let was_measured = |subject: &&str| measurements.iter().any(|measurement| measurement.subject == *subject);
    let others: Vec<&str> = subjects.iter().copied().filter(|name| *name != baseline).filter(was_measured).collect();
    if others.is_empty() {
        return Ok(String::new());
    }
    let mut text = TabWriter::new(Vec::new());
    writeln!(text, "Time relative to {baseline}: below 1 is faster. The intervals come from criterion's estimates.")?;
    writeln!(text, "They cover the noise within a case, but not changes of the machine's speed between cases.\n")?;
    for columns in others.chunks(COLUMNS_MAX) {
        writeln!(text, "case\t{baseline}\t{}", columns.join("\t"))?;
        for case in cases(measurements, columns) {
            let time_of = |subject: &str| {
                let found = measurements.iter().find(|found| found.case == case && found.subject == subject);
                found.map(|measurement| measurement.time_ns)
            };
            let base = time_of(baseline);
            let cells: Vec<String> = columns.iter().map(|subject| cell(time_of(subject), base)).collect();
            writeln!(text, "{case}\t{}\t{}", cell(base, None), cells.join("\t"))?;
        }
        writeln!(text)?;
    }
    Ok(String::from_utf8(text.into_inner().map_err(|error| error.to_string())?)?)
}

/// Returns the cases in which any of these subjects was measured, in the order of the measurements.
fn cases<'a>(measurements: &'a [Measurement], subjects: &[&str]) -> Vec<&'a str> {
    let mut cases = Vec::new();
    for Measurement { case, subject, .. } in measurements {
        if subjects.contains(&subject.as_str()) && !cases.contains(&case.as_str()) {
            cases.push(case.as_str());
        }
    }
    cases
}

/// Formats a ratio with its interval, or the time itself if there is no time to divide it by.
fn cell(time_ns: Option<Estimate>, base_ns: Option<Estimate>) -> String {
    match (time_ns, base_ns) {
        (None, _) => "–".to_owned(),
        (Some(time), None) => format!("{:.2?}", Duration::from_secs_f64(time.point_estimate / 1e9)),
        (Some(time), Some(base)) => {
            let ratio = time.point_estimate / base.point_estimate;
            let lower = time.confidence_interval.lower_bound / base.confidence_interval.upper_bound;
            let upper = time.confidence_interval.upper_bound / base.confidence_interval.lower_bound;
            // Three significant digits above 1, and at least two below 1.
            let decimals = if ratio >= 1.0 { 2.0 - ratio.log10().floor() } else { 1.0 - ratio.log10().floor() };
            let decimals = decimals.clamp(0.0, 6.0) as usize;
            format!("{ratio:.decimals$} ({lower:.decimals$}–{upper:.decimals$})")
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    /// Returns a measurement whose confidence interval reaches 10 % to either side.
    fn measured(case: &str, subject: &str, time_ns: f64) -> Measurement {
        let confidence_interval =
            Interval { lower_bound: time_ns - time_ns / 10.0, upper_bound: time_ns + time_ns / 10.0 };
        let time_ns = Estimate { point_estimate: time_ns, confidence_interval };
        Measurement { case: case.to_owned(), subject: subject.to_owned(), time_ns }
    }

    /// Returns the lines of the tables without the legend.
    fn lines(measurements: &[Measurement], subjects: &[&str], baseline: &str) -> Vec<String> {
        let text = tables(measurements, subjects, baseline).unwrap();
        text.trim_end().lines().skip(3).map(str::to_owned).collect()
    }

    #[test]
    fn times_are_divided_by_the_time_of_the_named_baseline() {
        let measurements = [
            measured("engine/64", "raft", 4_000.0),
            measured("engine/64", "paxos", 2_000.0),
            measured("election/leads", "raft", 1_000.0),
            measured("election/leads", "paxos", 500_000.0),
        ];
        assert_eq!(
            lines(&measurements, &["raft", "paxos"], "raft"),
            [
                "case            raft    paxos",
                "engine/64       4.00µs  0.50 (0.41–0.61)",
                "election/leads  1.00µs  500 (409–611)",
            ]
        );
        assert_eq!(
            lines(&measurements, &["raft", "paxos"], "paxos"),
            [
                "case            paxos     raft",
                "engine/64       2.00µs    2.00 (1.64–2.44)",
                "election/leads  500.00µs  0.0020 (0.0016–0.0024)",
            ]
        );
    }

    #[test]
    fn a_case_without_the_baseline_shows_times_and_a_skipped_case_shows_a_dash() {
        let measurements = [measured("a", "paxos", 2e6), measured("b", "raft", 1e6), measured("b", "omni", 1e6)];
        assert_eq!(
            lines(&measurements, &["raft", "paxos", "omni"], "raft"),
            ["case  raft    paxos   omni", "a     –       2.00ms  –", "b     1.00ms  –       1.00 (0.82–1.22)"]
        );
    }

    #[test]
    fn more_than_three_other_subjects_continue_in_another_table() {
        let subjects = ["s0", "s1", "s2", "s3", "s4"];
        let measurements = subjects.map(|subject| measured("a", subject, 1e3));
        let lines = lines(&measurements, &subjects, "s0");
        assert_eq!(lines[0].split_whitespace().collect::<Vec<_>>(), ["case", "s0", "s1", "s2", "s3"]);
        assert_eq!(lines[2..], ["", "case  s0      s4", "a     1.00µs  1.00 (0.82–1.22)"]);
    }

    #[test]
    fn benches_without_engines_give_no_table() {
        let measurements = [measured("codec/entry", "encode", 1e3), measured("engine/1", "raft", 1e3)];
        assert_eq!(tables(&measurements, &["raft", "paxos"], "raft").unwrap(), "");
    }

    /// Writes a result as criterion does. Its mean is 100 ns, and its slope, if any, is 200 ns.
    fn write_result(directory: &Path, subject: &str, has_slope: bool, modified: SystemTime) {
        let estimate = |ns: u64| {
            let interval = json!({ "confidence_level": 0.95, "lower_bound": ns * 9 / 10, "upper_bound": ns * 11 / 10 });
            json!({ "confidence_interval": interval, "point_estimate": ns, "standard_error": 1.0 })
        };
        let estimates = json!({ "mean": estimate(100), "slope": has_slope.then(|| estimate(200)) });
        let id = json!({ "group_id": "engine/3-nodes", "function_id": subject, "value_str": "64" });
        for copy in ["new", "base"] {
            let directory = directory.join("engine_3-nodes").join(subject).join("64").join(copy);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("estimates.json"), estimates.to_string()).unwrap();
            let mut file = fs::File::create(directory.join("benchmark.json")).unwrap();
            file.write_all(id.to_string().as_bytes()).unwrap();
            file.set_modified(modified).unwrap();
        }
    }

    #[test]
    fn only_the_results_of_this_run_are_read_in_the_order_of_their_measurement() {
        let directory = tempfile::tempdir().unwrap();
        let second = |seconds: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000 + seconds);
        write_result(directory.path(), "omni", true, second(0));
        write_result(directory.path(), "raft", true, second(20));
        write_result(directory.path(), "paxos", false, second(30));
        assert_eq!(
            read(directory.path(), second(10)).unwrap(),
            [measured("engine/3-nodes/64", "raft", 200.0), measured("engine/3-nodes/64", "paxos", 100.0)]
        );
        assert_eq!(read(&directory.path().join("missing"), second(10)).unwrap(), []);
    }
}
