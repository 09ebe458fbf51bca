//! The criterion benches of engines without I/O. Any crate can run them with its own [`Subject`]s; see `benches/README.md`.
//!
//! A bench measures every subject in one criterion group, with the subject's name as the function name. A table of ratios
//! between the subjects ends the run.

#![allow(clippy::unwrap_used, reason = "a bench that fails should stop")]

mod cluster;
pub mod codec;
mod election;
mod encodable;
mod engine;
pub mod entries;
pub mod ratios;
mod recovery;
pub mod replicas;
mod subject;

use std::env;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use criterion::{Criterion, PlottingBackend};

pub use self::encodable::Encodable;
pub use self::subject::{Subject, Subjects};

/// An error that is only printed.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A tenth of criterion's default. Each plot of a distribution takes time in proportion to this number.
const RESAMPLES: usize = 10_000;

/// One run of a program of benches.
#[derive(Debug)]
pub struct Benches {
    directory: PathBuf,
    columns: Vec<String>,
    baseline: String,
    started: SystemTime,
}

impl Benches {
    /// Runs the benches of the engines. The results go beside `target_tmp`, which is the value of `CARGO_TARGET_TMPDIR`, as is
    /// criterion's default. `others` names the subjects that only the caller's own benches measure.
    ///
    /// # Errors
    /// If the variable `BASELINE` names no subject. The default baseline is the first subject.
    pub fn run(target_tmp: &str, subjects: &[Subject], others: &[&str]) -> Result<Benches, BoxError> {
        let columns =
            Vec::from_iter(subjects.iter().map(|it| &*it.name).chain(others.iter().copied()).map(str::to_owned));
        let baseline = env::var("BASELINE").ok().or(columns.first().cloned()).unwrap_or_default();
        if !columns.contains(&baseline) {
            let known = columns.join(", ");
            return Err(format!("the baseline {baseline:?} is unknown; set BASELINE to one of: {known}").into());
        }
        let directory =
            env::var_os("CRITERION_HOME").map_or(Path::new(target_tmp).with_file_name("criterion"), PathBuf::from);
        let benches = Benches { directory, columns, baseline, started: SystemTime::now() };
        engine::run(&mut benches.criterion(20, 300, 1_000), subjects);
        election::run(&mut benches.criterion(20, 100, 500), subjects);
        recovery::run(&mut benches.criterion(20, 300, 1_000), subjects);
        codec::messages(&mut benches.criterion(30, 300, 1_000), subjects);
        Ok(benches)
    }

    /// Configures criterion for one bench. The times are for each case, and criterion's flags override all three values.
    pub fn criterion(&self, samples: usize, warm_up_ms: u64, measurement_ms: u64) -> Criterion {
        Criterion::default()
            .sample_size(samples)
            .warm_up_time(Duration::from_millis(warm_up_ms))
            .measurement_time(Duration::from_millis(measurement_ms))
            .nresamples(RESAMPLES)
            .plotting_backend(PlottingBackend::Plotters)
            .output_directory(&self.directory)
            .configure_from_args()
    }

    /// Prints the table of ratios.
    ///
    /// # Errors
    /// If criterion's results cannot be read.
    pub fn finish(self) -> Result<(), BoxError> {
        Criterion::default().output_directory(&self.directory).configure_from_args().final_summary();
        // With `--test` or `--list`, criterion measures nothing.
        let measurements = ratios::read(&self.directory, self.started)?;
        if !measurements.is_empty() {
            let columns = Vec::from_iter(self.columns.iter().map(String::as_str));
            print!("{}", ratios::tables(&measurements, &columns, &self.baseline)?);
            println!("Plots: {}", self.directory.join("report/index.html").display());
        }
        Ok(())
    }
}
