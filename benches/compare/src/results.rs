//! The raw data of a run.
//!
//! ```text
//!   results.json                  for each plan its conditions, and the points of each complete round
//!   points.csv                    the same points, one in each row
//!   histograms/PLAN/round-N.csv   the latencies of every point of a round
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use compare::BoxError;
use scenario::CostModel;
use serde::{Deserialize, Serialize};

use crate::figure::{Figure, Figures};
use crate::hosts::{Machine, PodLocation};
use crate::plan::{Case, Plan, Subject};
use crate::programs::{Program, Programs, output_of};

const FORMAT: u32 = 5;
const FILE: &str = "results.json";
/// The length of an interval of a timeline.
pub(crate) const INTERVAL_MS: u64 = 100;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    format: u32,
    /// The experiments, by the name of their plan.
    pub experiments: BTreeMap<String, Experiment>,
}

/// The part of the results that every format has.
#[derive(Deserialize)]
struct Head {
    format: u32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Experiment {
    pub plan: Plan,
    /// The conditions at the time of the first round.
    pub conditions: Conditions,
    pub rounds: Vec<Vec<Point>>,
    /// Every point that has failed, also in a round that was measured again.
    pub failures: Vec<FailedPoint>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Conditions {
    /// RFC 3339, in UTC.
    pub began: String,
    /// The commit of the default program, with `+` if there were uncommitted changes; `unknown` outside a checkout.
    pub commit: String,
    pub programs: BTreeSet<Program>,
    pub machines: Vec<Machine>,
    /// The hosts of the nodes and of the load, with their addresses and their directory. It is empty for a local run.
    pub placement: String,
    /// The pods of a run in Kubernetes, by the first round that they have measured.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pods: BTreeMap<usize, Vec<PodLocation>>,
    /// The cost model, if the run was simulated.
    #[serde(default)]
    pub model: Option<CostModel>,
}

/// The number of operations with each latency in microseconds. A latency has three significant digits.
pub(crate) type Histogram = BTreeMap<u64, u64>;

/// One subject in one case.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Point {
    pub subject: String,
    pub case: String,
    pub figures: Figures,
    /// The CPU time of the leader's threads, by their name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub leader_threads: BTreeMap<String, ThreadsCpu>,
    /// The same for the follower with the most CPU time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub follower_threads: BTreeMap<String, ThreadsCpu>,
    /// The course of the window, if the case has an event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline: Vec<Interval>,
    /// The latencies of the successful operations, by kind. They are saved in files of their own.
    #[serde(skip)]
    pub histograms: BTreeMap<String, Histogram>,
    /// The figures of the clients of each region, until they become the points of the derived cases.
    #[serde(skip)]
    pub regions: Vec<Point>,
}

/// The CPU time per operation of the threads with one name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ThreadsCpu {
    /// The sum over these threads.
    pub total_us: f64,
    /// The time of the busiest of these threads.
    pub busiest_us: f64,
}

/// The successful operations that ended within [`INTERVAL_MS`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Interval {
    pub operations: u64,
    /// With several load generators, this is the highest of their values.
    pub p99_us: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FailedPoint {
    pub round: usize,
    pub subject: String,
    pub case: String,
    pub error: String,
    /// Whether the cluster gave a wrong response.
    pub is_violation: bool,
}

impl Results {
    pub(crate) fn empty() -> Results {
        Results { format: FORMAT, experiments: BTreeMap::new() }
    }

    /// Opens the results in a directory, which is created if it is missing.
    pub(crate) fn open(directory: &Path) -> Result<Results, BoxError> {
        fs::create_dir_all(directory)?;
        let file = directory.join(FILE);
        if !file.exists() {
            return Ok(Results::empty());
        }
        Results::read(&file.to_string_lossy(), "delete it, or choose another --out")
    }

    /// Reads the results of `--against`, from a file or a URL.
    pub(crate) fn fetch(source: &str) -> Result<Results, BoxError> {
        Results::read(source, "give --against the results of a build like this one")
    }

    fn read(source: &str, remedy: &str) -> Result<Results, BoxError> {
        let read = || -> Result<Results, BoxError> {
            let text = if source.contains("://") { download(source)? } else { input::text::read_file(source)? };
            match serde_json::from_str::<Head>(&text)?.format {
                FORMAT => Ok(serde_json::from_str(&text)?),
                format => Err(format!("it has format {format}, and this build reads format {FORMAT}").into()),
            }
        };
        let results = read().map_err(|error| format!("cannot read {source}: {error}; {remedy}"))?;
        match results.experiments.values().any(|experiment| experiment.plan.cases.is_empty()) {
            true => Err(format!("{source} has a plan without cases; {remedy}").into()),
            false => Ok(results),
        }
    }

    /// Replaces `results.json` atomically, and writes `points.csv`.
    pub(crate) fn save(&self, directory: &Path) -> Result<(), BoxError> {
        let partial = directory.join("results.partial");
        fs::write(&partial, serde_json::to_vec(self)?)?;
        fs::rename(partial, directory.join(FILE))?;
        Ok(fs::write(directory.join("points.csv"), self.points_csv())?)
    }

    fn points_csv(&self) -> String {
        let figures: BTreeSet<Figure> = self.points().flat_map(|point| point.figures.keys().copied()).collect();
        let columns = ["plan", "round", "subject", "case", "x", "mode"].map(String::from);
        let mut text = csv_row(columns.into_iter().chain(figures.iter().map(|figure| figure.name())));
        let cell = |value: Option<f64>| value.map(|value| value.to_string()).unwrap_or_default();
        for (name, experiment @ Experiment { plan, rounds, .. }) in &self.experiments {
            let mode = if experiment.is_simulated() { "simulated" } else { "real" };
            for (number, point) in
                (1_usize..).zip(rounds).flat_map(|(number, it)| it.iter().map(move |it| (number, it)))
            {
                let x =
                    plan.cases.iter().find(|case| case.name == point.case).and_then(|case| case.swept.as_ref()?.value);
                let names = [
                    name.clone(),
                    number.to_string(),
                    point.subject.clone(),
                    point.case.clone(),
                    cell(x),
                    mode.to_owned(),
                ];
                text +=
                    &csv_row(names.into_iter().chain(figures.iter().map(|it| cell(point.figures.get(it).copied()))));
            }
        }
        text
    }

    /// Adds a plan, or updates its texts and predictions. Fails if its rounds were measured differently.
    pub(crate) fn set_plan(&mut self, name: &str, plan: Plan, fresh: bool) -> Result<(), BoxError> {
        match self.experiments.get_mut(name).filter(|_| !fresh) {
            Some(earlier) if earlier.plan.measures_the_same(&plan) => earlier.plan = plan,
            Some(earlier) if !earlier.rounds.is_empty() => {
                return Err(
                    format!("{name} was measured with other cases or subjects; use --fresh or another --out").into()
                );
            }
            _ => drop(self.experiments.insert(name.to_owned(), Experiment { plan, ..Experiment::default() })),
        }
        Ok(())
    }

    pub(crate) fn points(&self) -> impl Iterator<Item = &Point> {
        self.experiments.values().flat_map(Experiment::points)
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = &FailedPoint> {
        self.experiments.values().flat_map(|experiment| &experiment.failures)
    }
}

impl Experiment {
    pub(crate) fn points(&self) -> impl Iterator<Item = &Point> {
        self.rounds.iter().flatten()
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.conditions.model.is_some()
    }

    /// Adds a round whose histograms have been saved.
    pub(crate) fn add_round(&mut self, mut points: Vec<Point>) {
        points.iter_mut().for_each(|point| point.histograms.clear());
        self.rounds.push(points);
    }

    /// Fails if earlier rounds are from other programs or machines.
    pub(crate) fn set_conditions(&mut self, now: Conditions) -> Result<(), BoxError> {
        let hardware = |Conditions { machines, placement, .. }: &Conditions| {
            let machines = machines.iter().map(|it| (it.name.clone(), it.processor.clone(), it.cores, it.disk.clone()));
            (machines.collect::<Vec<_>>(), placement.clone())
        };
        if self.rounds.is_empty() {
            self.conditions = now;
        } else if self.conditions.model != now.model {
            return Err("earlier rounds have another cost model, or none; use --fresh or another --out".into());
        } else if !self.conditions.pods.is_empty() && self.conditions.placement != now.placement {
            let flags = &self.conditions.placement;
            return Err(format!("earlier rounds ran with {flags}; give these flags, --fresh or another --out").into());
        } else if self.conditions.programs != now.programs || hardware(&self.conditions) != hardware(&now) {
            let commit = &self.conditions.commit;
            return Err(format!(
                "earlier rounds are from another build ({commit}) or other hosts; use --fresh or another --out"
            )
            .into());
        }
        Ok(())
    }
}

impl Conditions {
    /// Records the pods of a complete round, unless the round before had the same.
    pub(crate) fn add_pods(&mut self, round: usize, pods: &[PodLocation]) {
        if self.pods.values().next_back().map_or(&[][..], Vec::as_slice) != pods {
            self.pods.insert(round, pods.to_vec());
        }
    }

    pub(crate) fn now(programs: &Programs, plan: &Plan, machines: Vec<Machine>, placement: String) -> Conditions {
        let began = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        Conditions {
            began,
            commit: programs.commit(),
            programs: programs.of_plan(plan),
            machines,
            placement,
            pods: BTreeMap::new(),
            model: None,
        }
    }
}

impl FailedPoint {
    pub(crate) fn new(
        round: usize,
        subject: &Subject,
        case: &Case,
        error: &BoxError,
        is_violation: bool,
    ) -> FailedPoint {
        FailedPoint {
            round,
            subject: subject.name.clone(),
            case: case.name.clone(),
            error: error.to_string(),
            is_violation,
        }
    }
}

impl Point {
    /// Returns whether the end of the window has decided this figure, because the cluster did not recover.
    pub(crate) fn is_cut_off(&self, figure: Figure) -> bool {
        figure.needs_recovery() && self.figures.get(&Figure::Unrecovered).is_some_and(|value| *value > 0.0)
    }
}

/// Writes the histograms of a round. The first round deletes the files of an earlier measurement.
pub(crate) fn save_histograms(out: &Path, plan: &str, round: usize, points: &[Point]) -> Result<(), BoxError> {
    let directory = out.join("histograms").join(plan);
    if round == 1 && directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(&directory)?;
    let mut text = csv_row(["subject", "case", "operation", "latency_us", "count"].map(String::from));
    for Point { subject, case, histograms, .. } in points {
        for (kind, histogram) in histograms {
            let row = |(us, count): (&u64, &u64)| {
                csv_row([subject.clone(), case.clone(), kind.clone(), us.to_string(), count.to_string()])
            };
            text.extend(histogram.iter().map(row));
        }
    }
    Ok(fs::write(directory.join(format!("round-{round}.csv")), text)?)
}

/// Returns a line of CSV, quoted as in RFC 4180.
fn csv_row(cells: impl IntoIterator<Item = String>) -> String {
    let quote = |cell: String| match cell.contains([',', '"', '\n', '\r']) {
        true => format!("\"{}\"", cell.replace('"', "\"\"")),
        false => cell,
    };
    cells.into_iter().map(quote).collect::<Vec<_>>().join(",") + "\n"
}

fn download(url: &str) -> Result<String, BoxError> {
    let flags = ["-fsSL", "--max-time", "60", "--max-filesize", "64M", "--url", url];
    output_of(Command::new("curl").args(flags)).map_err(|error| format!("curl failed ({error})").into())
}
