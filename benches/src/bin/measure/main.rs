//! Measurements of whole replicas on real disks that take too long for criterion: growth, and the cost of snapshots.
//!
//! Run `cargo run --release -p benches --bin measure -- growth|disk|restart|pause|transfer`. Each measurement prints its
//! conditions and a table.

mod growth;
mod snapshots;

use std::path::PathBuf;

use benches::BoxError;
use clap::{Parser, Subcommand};
use tempfile::TempDir;

/// Measures whole replicas.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    figure: Figure,
    /// The engine: raft, paxos or quepaxa
    #[arg(long, global = true, default_value = "raft")]
    engine: String,
    /// The parent of the temporary data directories [default: the system's temporary directory]
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Figure {
    /// Latency of puts and time to start, by the number of keys and the length of the log
    Growth(growth::Growth),
    /// Disk usage while a few keys are overwritten again and again
    Disk(snapshots::Disk),
    /// Time to start by the length of the log, with and without snapshots
    Restart(snapshots::Restart),
    /// Puts while a snapshot is taken
    Pause(snapshots::Pause),
    /// Speed of a snapshot transfer, and puts during it
    Transfer(snapshots::Transfer),
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let Arguments { figure, engine, dir } = Arguments::parse();
    benches::require_release_build()?;
    let directory = match dir {
        Some(dir) => TempDir::new_in(dir)?,
        None => TempDir::new()?,
    };
    let directory = directory.path();
    match figure {
        Figure::Growth(figure) => figure.run(&engine, directory).await,
        Figure::Disk(figure) => figure.run(&engine, directory).await,
        Figure::Restart(figure) => figure.run(&engine, directory).await,
        Figure::Pause(figure) => figure.run(&engine, directory).await,
        Figure::Transfer(figure) => figure.run(&engine, directory).await,
    }
}
