//! Measurements of whole replicas on real disks that take too long for criterion: reads by mode, growth, the cost of snapshots,
//! and a switch of engines. `floors` measures the libraries alone.
//!
//! `cargo run --release -p benches --bin measure -- reads|growth|disk|restart|pause|transfer|switch`. Each prints its conditions and a
//! table, and measures with and without, or all engines, in turn in the same run.

mod floors;
mod growth;
mod reads;
mod snapshots;
mod switch;

use std::path::PathBuf;

use benches::BoxError;
use clap::{Parser, Subcommand};
use tempfile::TempDir;

/// The measurements use the allocator of `kv-service`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures whole replicas, and the libraries that they use.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    figure: Figure,
    /// The engine: raft, paxos or quepaxa; `reads` measures all three
    #[arg(long, global = true, default_value = "raft")]
    engine: String,
    /// The parent of the temporary data directories [default: the system's temporary directory]
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Figure {
    /// Linearizable and stale reads by mode, at the leader and at a follower
    Reads(reads::Reads),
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
    /// Puts while a cluster of processes switches its engine, and switches back
    Switch(switch::Switch),
    /// RocksDB, quinn, h2 and hyper alone, with the work that a cluster gives them
    Floors(floors::Floors),
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let Arguments { figure, engine, dir } = Arguments::parse();
    let directory = match dir {
        Some(dir) => TempDir::new_in(dir)?,
        None => TempDir::new()?,
    };
    let directory = directory.path();
    match figure {
        Figure::Reads(figure) => figure.run(directory).await,
        Figure::Growth(figure) => figure.run(&engine, directory).await,
        Figure::Disk(figure) => figure.run(&engine, directory).await,
        Figure::Restart(figure) => figure.run(&engine, directory).await,
        Figure::Pause(figure) => figure.run(&engine, directory).await,
        Figure::Switch(figure) => figure.run(&engine, directory).await,
        Figure::Transfer(figure) => figure.run(&engine, directory).await,
        Figure::Floors(figure) => {
            let directory = directory.to_owned();
            tokio::task::spawn_blocking(move || figure.run(&directory)).await?
        }
    }
}
