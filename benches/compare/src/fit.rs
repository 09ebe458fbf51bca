//! Fits the cost model of simulations to this machine, from a real run of the plan `fit.toml`.
//!
//! | costs | source |
//! | --- | --- |
//! | the engine's thread | least squares over the leader's CPU time per put in the closed loops |
//! | the applier, the clients' threads | their CPU time per put |
//! | a client's round trip | the median of a stale get |
//! | the shape of the syncs, their time per KiB | syncs of a file |
//! | the delay of a link, the level of the syncs | what a simulated get and put then lack of their real medians |

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use compare::BoxError;
use compare::stats::Spread;
use scenario::{ClientCosts, CostModel, ProtocolCosts};

use crate::figure::Figure;
use crate::measure::{SimulatedPoint, Simulation};
use crate::plan::Plan;
use crate::programs::Programs;
use crate::results::{Experiment, Point};

pub(crate) const PLAN_NAME: &str = "fit";
/// The model of a run without `--model`.
const MODEL_DEFAULT: &str = include_str!("../../model.toml");
/// The shares of the quantiles of a sync, in permille.
const SYNC_SHARES: [u64; 10] = [0, 100, 250, 500, 750, 900, 970, 990, 999, 1000];
const SYNCS: usize = 3000;
const LARGE_SYNCS: usize = 100;
const LARGE_SYNC_KIBIBYTES: usize = 256;
/// The passes of the coordinate descent.
const PASSES: usize = 10_000;

pub(crate) fn plan() -> Result<Plan, BoxError> {
    Ok(Plan { path: "benches/compare/src/fit.toml".into(), ..Plan::parse(include_str!("fit.toml"), &[])? })
}

/// Reads a model, or returns the project's.
pub(crate) fn read_model(path: Option<&Path>) -> Result<CostModel, BoxError> {
    let read = || -> Result<CostModel, BoxError> {
        let model: CostModel = toml::from_str(&path.map_or(Ok(MODEL_DEFAULT.to_owned()), input::text::read_file)?)?;
        Ok(model.check().map(|()| model)?)
    };
    let name = path.unwrap_or(Path::new("benches/model.toml")).display();
    read().map_err(|error| format!("{name}: {}; 'compare --fit' writes a model", error.to_string().trim_end()).into())
}

/// Returns the model for a real run of [`plan`]. It syncs a file in `directory`.
pub(crate) async fn fit(run: &Experiment, programs: &Programs, directory: &Path) -> Result<CostModel, BoxError> {
    let machine = run.conditions.machines.first().ok_or("the run has no machine")?;
    let [message, kibibyte, write, record] = engine_costs_us(run)?.map(nanoseconds);
    let (small_us, large_us) =
        (syncs_us(directory, 1, SYNCS)?, syncs_us(directory, LARGE_SYNC_KIBIBYTES, LARGE_SYNCS)?);
    let clients = |protocol| client_costs(run, protocol, machine.cores.div_ceil(2));
    let mut model = CostModel {
        machine: format!("{} cores of {}", machine.cores, machine.processor),
        message_ns: message,
        message_kibibyte_ns: kibibyte,
        write_ns: write,
        record_ns: record,
        change_ns: nanoseconds(thread_us(run, "one connection, native", "applier")?),
        sync_us: SYNC_SHARES.map(|share| [share, small_us[(SYNCS - 1) * share as usize / 1000]]).to_vec(),
        sync_kibibyte_ns: large_us[LARGE_SYNCS / 2].saturating_sub(small_us[SYNCS / 2]) * 1000
            / LARGE_SYNC_KIBIBYTES as u64,
        link_us: 0,
        relayed_link_us: 0,
        client_threads: machine.cores.div_ceil(2),
        clients: ProtocolCosts { native: clients("native")?, http: clients("http")?, etcd: clients("etcd")? },
    };
    model.link_us = (missing_us(run, programs, &model, "gets").await? / 2).max(0).unsigned_abs();
    model.relayed_link_us = (missing_us(run, programs, &model, "relayed gets").await? / 2).max(0).unsigned_abs();
    let shift_us = missing_us(run, programs, &model, "puts").await?;
    model.sync_us.iter_mut().for_each(|[_, us]| *us = us.saturating_add_signed(shift_us));
    Ok(model)
}

fn nanoseconds(us: f64) -> u64 {
    (us * 1000.0).round() as u64
}

/// Returns the median over the rounds of a case.
fn median(run: &Experiment, case: &str, of: impl Fn(&Point) -> Option<f64>) -> Result<f64, BoxError> {
    let spread = Spread::of(run.points_of((&run.plan.baseline, case)).filter_map(of));
    Ok(spread.ok_or_else(|| format!("the case \"{case}\" lacks a figure; repeat the command with --fresh"))?.median)
}

fn figure(run: &Experiment, case: &str, figure: Figure) -> Result<f64, BoxError> {
    median(run, case, |point| point.figures.get(&figure).copied())
}

/// Returns the CPU time per operation of the leader's threads with this name.
fn thread_us(run: &Experiment, case: &str, name: &str) -> Result<f64, BoxError> {
    median(run, case, |point| Some(point.leader_threads.get(name)?.total_us))
}

/// The threads that serve a protocol have its name.
fn client_costs(run: &Experiment, protocol: &str, threads: u64) -> Result<ClientCosts, BoxError> {
    let request_us = thread_us(run, &format!("own connections, {protocol}"), protocol)?;
    // An HTTP connection has one request at a time.
    let shared = if protocol == "http" { "own connections" } else { "one connection" };
    let round_trip_us = figure(run, &format!("stale gets, {protocol}"), Figure::P50Us)? - request_us / threads as f64;
    Ok(ClientCosts {
        round_trip_us: round_trip_us.max(2.0) as u64,
        request_ns: nanoseconds(request_us),
        shared_request_ns: nanoseconds(thread_us(run, &format!("{shared}, {protocol}"), protocol)?),
    })
}

/// Returns the time of the engine's thread for a message, a KiB of messages, a write and a record.
fn engine_costs_us(run: &Experiment) -> Result<[f64; 4], BoxError> {
    let mut rows = Vec::new();
    for case in run.plan.cases.iter().filter(|case| case.rate_per_s.is_none()) {
        let (of, nodes) = (|wanted| figure(run, &case.name, wanted), case.nodes as f64);
        // The leader sends or receives every message.
        let amounts = [
            of(Figure::MessagesPerOperation)?,
            of(Figure::BytesPerOperation)? / 1024.0,
            of(Figure::SyncsPerOperation)? / nodes,
            of(Figure::WrittenEntries)? / of(Figure::Operations)? / nodes,
        ];
        rows.push((amounts, thread_us(run, &case.name, "main")?));
    }
    Ok(least_squares(&rows))
}

/// Returns the costs, none negative, that minimize the squares of the relative errors of the rows' totals.
fn least_squares<const N: usize>(rows: &[([f64; N], f64)]) -> [f64; N] {
    let rows: Vec<[f64; N]> = rows.iter().map(|(amounts, total)| amounts.map(|amount| amount / total)).collect();
    let mut costs = [0.0_f64; N];
    for column in (0..N).cycle().take(N * PASSES) {
        let error = |row: &[f64; N]| 1.0 - row.iter().zip(costs).map(|(amount, cost)| amount * cost).sum::<f64>();
        let slope: f64 = rows.iter().map(|row| row[column] * error(row)).sum();
        let weight: f64 = rows.iter().map(|row| row[column].powi(2)).sum();
        costs[column] = (costs[column] + slope / weight).max(0.0);
    }
    costs
}

/// Returns the sorted times of appending this much to a file and syncing it.
fn syncs_us(directory: &Path, kibibytes: usize, count: usize) -> Result<Vec<u64>, BoxError> {
    let (mut file, bytes, mut times_us) = (tempfile::tempfile_in(directory)?, vec![7; kibibytes << 10], Vec::new());
    for _ in 0..count {
        let since = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        times_us.push(u64::try_from(since.elapsed().as_micros())?);
    }
    times_us.sort_unstable();
    Ok(times_us)
}

/// Returns by how much the real median of a case exceeds its median in a simulation with this model.
async fn missing_us(run: &Experiment, programs: &Programs, model: &CostModel, case: &str) -> Result<i64, BoxError> {
    let mut plan = run.plan.clone();
    plan.cases.retain(|it| it.name == case);
    let mut results =
        Simulation { programs, model, cores: None }.measure(&SimulatedPoint::of_round(&plan, 2), |_| ()).await?;
    let points =
        results.pop().transpose().map_err(|it| format!("the simulation of \"{case}\" failed: {}", it.error))?;
    let simulated_us = points.iter().flatten().next().ok_or("there is no point")?.figures[&Figure::P50Us];
    Ok((figure(run, case, Figure::P50Us)? - simulated_us) as i64)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn least_squares_find_exact_costs_and_never_a_negative_cost() {
        let [first, second] = least_squares(&[([1.0, 0.0], 3.0), ([1.0, 10.0], 23.0), ([100.0, 1.0], 302.0)]);
        assert!((first - 3.0).abs() < 1e-6 && (second - 2.0).abs() < 1e-6, "{first} {second}");
        assert_eq!(least_squares(&[([1.0, 0.0], 3.0), ([1.0, 1.0], 2.0)])[1], 0.0);
    }

    #[test]
    fn the_plan_and_the_default_model_are_valid_and_a_wrong_model_names_its_field() {
        plan().unwrap().prepare_simulation().unwrap();
        let (model, file) = (read_model(None).unwrap(), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&file, toml::to_string(&CostModel { sync_us: vec![[0, 9], [1000, 1]], ..model }).unwrap())
            .unwrap();
        assert!(read_model(Some(file.path())).unwrap_err().to_string().contains("give sync_us ascending pairs"));
    }
}
