//! The criterion benches of single parts. `make bench` runs them; see `benches/README.md`.
//!
//! They are one program with those of `engine-benches`, so that each engine is compiled once and RocksDB is linked once.

#![allow(missing_docs, clippy::unwrap_used)]

mod apply;
mod codec;
mod libraries;
mod node;
mod replica;
mod storage;
mod subjects;
mod transport;

use std::process::ExitCode;

use benches::BoxError;
use engine_benches::Benches;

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
    let benches = Benches::run(env!("CARGO_TARGET_TMPDIR"), &subjects, &[node::OPENRAFT])?;
    codec::run(&mut benches.criterion(30, 300, 1_000));
    storage::run(&mut benches.criterion(20, 300, 2_000));
    transport::run(&mut benches.criterion(20, 300, 2_000));
    apply::run(&mut benches.criterion(20, 300, 1_000));
    node::run(&mut benches.criterion(10, 300, 1_000));

    replica::run(&mut benches.criterion(15, 500, 3_000), &subjects);
    benches.finish()
}
