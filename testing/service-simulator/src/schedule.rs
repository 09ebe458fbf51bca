//! One run: a user's clients with default settings, a fault that the seed chooses, and checks from the clients' side.
//!
//! ```text
//!   calm │ the fault │ recovery, 5 s │ goodput is back │ the last responses │ the leader is replaced
//! ```

mod checks;
mod clients;
mod faults;
mod history;
mod leases;
mod load;
mod plan;
mod users;

use std::rc::Rc;
use std::time::Duration;

use replica::catch_panic;
use runtime::simulation::{self, elapsed};
use runtime::time::sleep;

use self::history::History;
use self::load::Load;
pub use self::plan::Plan;
use crate::{BoxError, Cluster};

/// The built-in engines.
pub const ENGINES: [&str; 3] = ["raft", "paxos", "quepaxa"];
const SECOND: Duration = Duration::from_secs(1);
/// The time after a fault in which service must return, whatever backlog the fault has left.
const RECOVERY: Duration = Duration::from_secs(5);
/// The load continues for this long after the recovery.
const MEASURED: Duration = Duration::from_secs(2);

/// A run that has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub operations: usize,
    /// A hash of every step of every task.
    pub trace_hash: u64,
}

/// Runs a seed. With `prints_history`, every operation is printed.
///
/// # Errors
/// The property that is broken, and the command that replays the run.
pub fn run(engine: &str, seed: u64, prints_history: bool) -> Result<Summary, String> {
    let plan = Plan::of(seed);
    let outcome =
        catch_panic(|| simulation::run(seed, execute(engine, plan, prints_history)).map_err(|it| it.to_string()));
    outcome.flatten().map_err(|broken| {
        let replay = format!("cargo run --bin service-simulator -- --engine {engine} --seeds {seed} --trace");
        format!("seed {seed}: {broken}\n  {plan:?}\n  replay it: {replay}")
    })
}

async fn execute(engine: &str, plan: Plan, prints_history: bool) -> Result<Summary, BoxError> {
    let (cluster, history) = (Rc::new(Cluster::of(engine, plan.nodes).await?), Rc::new(History::default()));
    users::create(&cluster, plan.users).await?;
    let mut load = Load::connect(&cluster, plan, &history).await?;
    faults::limit_capacity(&cluster, plan, 1.0);
    load.start();
    sleep(2 * SECOND).await;
    let began = elapsed();
    faults::inject(&cluster, plan, &load).await?;
    let fault = began..elapsed();
    sleep(RECOVERY + MEASURED).await;
    load.stop().await?;
    // A write that some node still holds would surface in the next election.
    cluster.kill(cluster.wait_for_leader().await?);
    let stopped_at = elapsed();
    load.write_last().await?;
    if prints_history {
        println!("{plan:?}\nthe fault lasts {fault:.3?}\n{history}");
    }
    checks::Checks { plan, fault, stopped_at, history: &history }.all()?;
    Ok(Summary { operations: history.operations.borrow().len(), trace_hash: simulation::trace_hash() })
}
