//! The table, in Markdown with aligned columns, and the conditions under it.

use std::collections::BTreeMap;
use std::fmt;

use benches::comparison::closed_loop::{ClosedLoop, HISTORY_KEYS};
use benches::comparison::results::Conditions;
use benches::comparison::stats::Spread;
use benches::comparison::units::{Unit, percent, ratio, whole};

use crate::etcd_load::CLIENTS_PER_CONNECTION;
use crate::figures::{Api, Figure, Run, Target, VALUE_BYTES, generator_cpu_us, puts};
use crate::watch_load::PUTS_AHEAD_MAX;

pub(crate) const ENGINES: [&str; 2] = ["raft", "paxos"];
/// The figures are doubtful if other programs use more than this share of the CPUs.
const BUSY_MAX: f64 = 0.15;

/// A system under test. A `kv-service` has the name of its engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum System {
    Etcd,
    Current(&'static str),
    Base(&'static str),
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            System::Etcd => f.write_str("etcd"),
            System::Current(engine) => f.write_str(engine),
            System::Base(engine) => write!(f, "base, {engine}"),
        }
    }
}

/// The runs of each system, one per round.
pub(crate) type Runs = BTreeMap<System, Vec<Run>>;

/// Returns a row for each figure and engine: first against etcd, then against the base if that was measured.
pub(crate) fn table(api: Api, runs: &Runs) -> String {
    let head =
        ["figure", "engine", "kv-service", "against", "its figure", "ratio", "target", "result"].map(str::to_owned);
    let mut rows = vec![head];
    for figure in api.figures() {
        rows.extend(ENGINES.iter().filter_map(|engine| row(runs, figure, engine, System::Etcd, figure.against_etcd)));
    }
    for figure in api.figures().iter().filter(|figure| figure.against_base.is_some()) {
        rows.extend(
            ENGINES.iter().filter_map(|engine| row(runs, figure, engine, System::Base(engine), figure.against_base)),
        );
    }
    align(&rows)
}

/// Returns a row, or `None` if one of the two systems was not measured.
fn row(
    runs: &Runs,
    figure: &Figure,
    engine: &'static str,
    other: System,
    target: Option<Target>,
) -> Option<[String; 8]> {
    let spread = |system| Spread::of(runs.get(&system)?.iter().map(figure.of));
    let (here, there) = (spread(System::Current(engine))?, spread(other)?);
    let by = here.median / there.median;
    let bound = |target| match target {
        Target::AtLeast(bound) => format!("≥ {bound} ×"),
        Target::AtMost(bound) => format!("≤ {bound} ×"),
        Target::Below(bound) => format!("< {bound} ×"),
    };
    Some([
        figure.name.to_owned(),
        engine.to_owned(),
        show(figure.unit, &here),
        if other == System::Etcd { "etcd" } else { "base" }.to_owned(),
        show(figure.unit, &there),
        ratio(by),
        target.map(bound).unwrap_or_default(),
        target.map_or("", |target| if target.is_met(by) { "met" } else { "short" }).to_owned(),
    ])
}

/// Returns the median, and the range if there is one.
fn show(unit: Unit, spread: &Spread) -> String {
    let median = unit.show(spread.median);
    if spread.rounds == 1 { median } else { format!("{median} ({})", unit.range(spread)) }
}

fn align(rows: &[[String; 8]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths: [usize; 8] = std::array::from_fn(width);
    let line = |cells: [String; 8]| format!("| {} |\n", cells.join(" | "));
    let padded = |row: &[String; 8]| line(std::array::from_fn(|at| format!("{:1$}", row[at], widths[at])));
    let rule = line(widths.map(|width| "-".repeat(width.max(3))));
    rows.iter().enumerate().map(|(at, row)| if at == 0 { padded(row) + &rule } else { padded(row) }).collect()
}

/// Describes how the figures were measured.
pub(crate) fn conditions(
    api: Api,
    runs: &Runs,
    settings: &ClosedLoop,
    machine: &Conditions,
    etcd_version: &str,
) -> String {
    let Conditions { program, commit, processor, cores, disk, fsync_us, .. } = machine;
    let fsync = Unit::Time.show(*fsync_us as f64);
    let rounds = runs.values().map(Vec::len).max().unwrap_or_default();
    let load = match api {
        Api::Native => native_load(runs, settings),
        Api::Etcd => etcd_api_load(settings),
    };
    format!(
        "{program} (commit {commit}) and etcd {etcd_version}. Rounds: {rounds}; figures are medians, with the range in \
         brackets. In each round the systems ran in turn, each as a fresh cluster of three nodes on loopback of one \
         machine ({processor}, {cores} cores; {disk}, {fsync} per fsync) with default settings and synced writes. \
         {load}\n{}",
        warnings(runs),
    )
}

fn native_load(runs: &Runs, settings: &ClosedLoop) -> String {
    let generator = runs.iter().filter_map(|(system, runs)| {
        let spread = Spread::of(runs.iter().map(|run| generator_cpu_us(&run.loads[&puts(64)])))?;
        Some(format!("{} ({system})", Unit::Time.show(spread.median)))
    });
    let generator = generator.collect::<Vec<_>>().join(", ");
    format!(
        "The load: {} keys, values of {VALUE_BYTES} B unless stated, linearizable gets, and clients with one request in \
         flight each, to the leader, for {} s. Processor time, memory and bytes written to disk are those of the three \
         nodes together. The load generator ran on the same processors and counts for neither side; with 64 clients a put \
         took it {generator}. In each load on kv-service the operations on {HISTORY_KEYS} keys were recorded, with a last \
         read of each: all {} were linearizable.",
        whole(settings.keys),
        settings.seconds,
        whole(runs.values().flatten().map(|run| run.checked_operations).sum()),
    )
}

fn etcd_api_load(settings: &ClosedLoop) -> String {
    format!(
        "The same gRPC client loaded each leader, without TLS, from one thread on the same processors: {} keys, values of \
         {VALUE_BYTES} B, linearizable ranges of one key, one request in flight per client, up to \
         {CLIENTS_PER_CONNECTION} clients per connection, {} s per load. It requested no compaction. Each watcher was a \
         client with its own stream; one writer put their key, at most {PUTS_AHEAD_MAX} puts ahead of the average \
         watcher. Times are processor time per request or delivered event. The nodes' time and resident memory are sums \
         of all three. In the runs shown every answer was checked, and every watcher got every event in order.",
        whole(settings.keys),
        settings.seconds,
    )
}

/// Returns a paragraph for each reason to doubt the figures.
fn warnings(runs: &Runs) -> String {
    let mut text = String::new();
    let busy = runs.values().flatten().map(|run| run.busy_before).fold(0.0, f64::max);
    if busy > BUSY_MAX {
        text += &format!(
            "\nOther programs used up to {} of the processors: repeat this on a quiet machine.\n",
            percent(busy)
        );
    }
    for (system, runs) in runs {
        let errors = runs.iter().flat_map(|run| run.loads.values()).flat_map(|load| &load.errors);
        let failed: u64 = errors.clone().map(|(_, count)| count).sum();
        if let Some((error, _)) = errors.max_by_key(|(_, count)| *count) {
            text += &format!("\n{system}: {} operations failed, most of them with: {error}\n", whole(failed));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use benches::comparison::results::{Cost, Latency, Load};

    use super::*;
    use crate::figures::{FIGURES, WORKLOADS};

    /// Returns a run with `speed` times 1,000 operations per second, and costs per operation of 1 / `speed`.
    fn run(speed: u64) -> Run {
        let cost = Cost { cpu_s: 1.0, memory_bytes: (64 << 20) / speed, written_bytes: 2_560_000 };
        let load = Load {
            operations: 1000 * speed,
            rate_per_s: 1000.0 * speed as f64,
            all: Latency { p50_us: 1000 / speed, p99_us: 5000 / speed, ..Latency::default() },
            costs: (1..=3).map(|id| (id, cost.clone())).collect(),
            generator_cpu_s: 0.02,
            ..Load::default()
        };
        Run {
            loads: WORKLOADS.iter().map(|workload| (*workload, load.clone())).collect(),
            watch: load,
            puts: 5000 * speed,
            busy_before: 0.02,
            checked_operations: 700,
        }
    }

    fn runs(speeds: &[(System, &[u64])]) -> Runs {
        speeds.iter().map(|(system, speeds)| (*system, speeds.iter().map(|speed| run(*speed)).collect())).collect()
    }

    /// Returns the cells of the row with this text.
    fn cells<'a>(table: &'a str, start: &str) -> Vec<&'a str> {
        let words = |line: &'a str| line.split('|').map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>();
        table.lines().map(words).find(|cells| cells.join(" ").starts_with(start)).unwrap_or_default()
    }

    #[test]
    fn each_figure_of_each_engine_is_compared_with_etcd_by_medians() {
        let table = table(
            Api::Native,
            &runs(&[
                (System::Etcd, &[1, 1, 2]),
                (System::Current("raft"), &[9, 8, 10]),
                (System::Current("paxos"), &[2, 8, 8]),
            ]),
        );
        assert_eq!(table.lines().count(), 2 + 2 * FIGURES.len());
        for (start, expected) in [
            ("puts, 64 clients: rate raft", "9,000/s (8,000–10,000/s) etcd 1,000/s (1,000–2,000/s) 9.00 × ≥ 9 × met"),
            ("puts, 64 clients: rate paxos", "8,000/s (2,000–8,000/s) etcd 1,000/s (1,000–2,000/s) 8.00 × ≥ 9 × short"),
            ("written to disk per byte put raft", "3.33 (3–3.75) etcd 30 (15–30) 0.11 × < 1 × met"),
        ] {
            assert_eq!(cells(&table, start).join(" "), format!("{start} {expected}"));
        }
        let widths: Vec<usize> = table.lines().map(|line| line.chars().count()).collect();
        assert!(widths.iter().all(|width| *width == widths[0]), "{table}");
    }

    #[test]
    fn the_table_of_etcds_api_has_its_own_targets_and_needs_only_its_own_loads() {
        let mut runs = runs(&[(System::Etcd, &[1]), (System::Current("raft"), &[4])]);
        for run in runs.values_mut().flatten() {
            run.loads.retain(|workload, _| Api::Etcd.workloads().contains(workload));
        }
        let table = table(Api::Etcd, &runs);
        for (start, expected) in [
            ("puts, 64 clients: rate raft", "4,000/s etcd 1,000/s 4.00 × ≥ 4 × met"),
            ("puts, 256 clients: rate raft", "4,000/s etcd 1,000/s 4.00 × ≥ 5 × short"),
            ("memory after the puts raft", "48 MiB etcd 192 MiB 0.25 × ≤ 0.6 × met"),
            ("puts taken by then raft", "20,000 etcd 5,000 4.00 ×"),
            ("nodes' time: events raft", "750 µs etcd 3 ms 0.25 ×"),
            ("generator's time: events raft", "5 µs etcd 20 µs 0.25 ×"),
        ] {
            assert_eq!(cells(&table, start).join(" "), format!("{start} {expected}"));
        }
    }

    #[test]
    fn the_base_is_compared_where_it_has_a_target() {
        let table = table(
            Api::Native,
            &runs(&[(System::Etcd, &[1]), (System::Current("raft"), &[4]), (System::Base("raft"), &[2])]),
        );
        let rows = FIGURES.len() + FIGURES.iter().filter(|figure| figure.against_base.is_some()).count();
        assert_eq!(table.lines().count(), 2 + rows);
        let last = table.lines().filter(|line| line.contains("base")).map(|line| cells(line, "").join(" ")).next_back();
        let expected = "memory after the puts of 256 B raft 48 MiB base 96 MiB 0.50 × ≤ 0.25 × short";
        assert_eq!(last.as_deref(), Some(expected));
    }

    #[test]
    fn the_conditions_name_what_makes_figures_doubtful() {
        let settings = ClosedLoop { keys: 100_000, warmup_s: 1, seconds: 4 };
        let mut runs = runs(&[(System::Etcd, &[1]), (System::Current("raft"), &[2])]);
        let text = |runs: &Runs| conditions(Api::Native, runs, &settings, &Conditions::default(), "3.4.23");
        assert!(
            text(&runs).contains("100,000 keys") && text(&runs).contains("20 µs (etcd), 10 µs (raft)"),
            "{}",
            text(&runs)
        );
        assert!(text(&runs).contains("all 1,400 were linearizable"));
        assert!(!text(&runs).contains("failed") && !text(&runs).contains("quiet"));
        for run in runs.values_mut().flatten() {
            run.busy_before = 0.4;
            run.loads.values_mut().for_each(|load| load.errors = BTreeMap::from([("no leader".to_owned(), 3)]));
        }
        let text = text(&runs);
        assert!(
            text.contains("40 %") && text.contains("raft: 24 operations failed, most of them with: no leader"),
            "{text}"
        );
    }
}
