//! The criterion benches of single parts. `make bench` runs them; see `benches/README.md`.
//!
//! A bench that involves an engine measures every [subject](subjects::all) in one criterion group, with the subject's
//! name as the function name. A table of ratios between the subjects ends the run. All benches are one program, so that
//! each engine is compiled once and RocksDB is linked once.

#![allow(missing_docs, clippy::unwrap_used)]

mod apply;
mod cluster;
mod codec;
mod election;
mod encodable;
mod engine;
mod entries;
mod libraries;
mod node;

mod recovery;
mod replica;
mod replicas;
mod storage;
mod subject;
mod subjects;
mod transport;

use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use benches::{BoxError, ratios};
use criterion::{Criterion, PlottingBackend};

/// A tenth of criterion's default. Each plot of a distribution takes time in proportion to this number.
const RESAMPLES: usize = 10_000;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), BoxError> {
    benches::require_release_build()?;
    let subjects = subjects::all();
    let names: Vec<&str> = subjects.iter().map(|subject| subject.name.as_str()).chain([node::OPENRAFT]).collect();
    let baseline = env::var("BASELINE").unwrap_or_else(|_| names[0].to_owned());
    if !names.contains(&baseline.as_str()) {
        return Err(
            format!("the baseline {baseline:?} is unknown; set BASELINE to one of: {}", names.join(", ")).into()
        );
    }

    let started = SystemTime::now();
    engine::run(&mut criterion(20, 300, 1_000), &subjects);
    election::run(&mut criterion(20, 100, 500), &subjects);
    recovery::run(&mut criterion(20, 300, 1_000), &subjects);
    codec::run(&mut criterion(30, 300, 1_000), &subjects);
    storage::run(&mut criterion(20, 300, 2_000));
    transport::run(&mut criterion(20, 300, 2_000));
    apply::run(&mut criterion(20, 300, 1_000));
    node::run(&mut criterion(10, 300, 1_000));

    replica::run(&mut criterion(15, 500, 3_000), &subjects);
    Criterion::default().output_directory(&output_directory()).configure_from_args().final_summary();

    // With `--test` or `--list`, criterion measures nothing.
    let measurements = ratios::read(&output_directory(), started)?;
    if !measurements.is_empty() {
        print!("{}", ratios::tables(&measurements, &names, &baseline)?);
        println!("Plots: {}", output_directory().join("report/index.html").display());
    }
    Ok(())
}

/// Configures criterion for one bench. The times are for each case, and criterion's flags override all three values.
fn criterion(samples: usize, warm_up_ms: u64, measurement_ms: u64) -> Criterion {
    Criterion::default()
        .sample_size(samples)
        .warm_up_time(Duration::from_millis(warm_up_ms))
        .measurement_time(Duration::from_millis(measurement_ms))
        .nresamples(RESAMPLES)
        .plotting_backend(PlottingBackend::Plotters)
        .output_directory(&output_directory())
        .configure_from_args()
}

/// Returns the directory for results and plots. It is criterion's default, which criterion has no function to query.
fn output_directory() -> PathBuf {
    let in_target = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("criterion");
    env::var_os("CRITERION_HOME").map_or_else(in_target, PathBuf::from)
}
