//! One run: all workloads of a table on a fresh cluster.

use std::path::Path;
use std::time::Duration;

use benches::BoxError;
use benches::comparison::closed_loop::{self, ClosedLoop, Workload};
use benches::comparison::machine::MachineTime;
use benches::comparison::results::Load;
use benches::comparison::units::Unit;
use local_cluster::LocalCluster;

use crate::etcd_cluster::EtcdCluster;
use crate::etcd_load::{Endpoint, Generator};
use crate::figures::{Api, Run, VALUE_BYTES, WATCHERS, generator_cpu_us, nodes_cpu_us};
use crate::table::System;
use crate::watch_load;

const NODES: u64 = 3;

/// Starts a cluster in the directory, loads it, and stops it.
pub(crate) async fn measure(
    api: Api,
    system: System,
    program: &Path,
    settings: &ClosedLoop,
    directory: &Path,
) -> Result<Run, BoxError> {
    let busy_before = MachineTime::share_over(Duration::from_secs(1)).await?;
    let run = match system {
        System::Etcd => {
            let mut cluster = EtcdCluster::start(program, directory)?;
            let leader =
                async || Ok(Endpoint { address: cluster.leader().await?, processes: cluster.processes().collect() });
            load_by_grpc(api, settings, leader).await?
        }
        System::Current(engine) | System::Base(engine) => {
            let cluster = LocalCluster::new(program, engine, NODES, directory)?;
            match api {
                Api::Native => measure_native(cluster, settings, directory).await?,
                Api::Etcd => measure_etcd_api(cluster, settings).await?,
            }
        }
    };
    Ok(Run { busy_before, ..run })
}

async fn measure_native(cluster: LocalCluster, settings: &ClosedLoop, directory: &Path) -> Result<Run, BoxError> {
    let cluster = cluster.bootstrap().await?;
    closed_loop::preload(&cluster, settings.keys, VALUE_BYTES).await?;
    let mut run = Run::default();
    for workload in Api::Native.workloads() {
        let (load, checked) = settings.run(*workload, &cluster, &directory.join("history.jsonl")).await?;
        run.checked_operations += checked;
        record(&mut run, *workload, load);
    }
    Ok(run)
}

async fn measure_etcd_api(mut cluster: LocalCluster, settings: &ClosedLoop) -> Result<Run, BoxError> {
    cluster.enable_etcd()?;
    let cluster = cluster.bootstrap().await?;
    let leader = async || {
        let address = cluster.etcd_address(cluster.wait_for_leader().await?).ok_or("the leader has no etcd port")?;
        Ok(Endpoint { address, processes: cluster.pids().collect() })
    };
    load_by_grpc(Api::Etcd, settings, leader).await
}

/// Runs the gRPC loads, which are the same for every system. Looks up the leader before each load.
async fn load_by_grpc(
    api: Api,
    settings: &ClosedLoop,
    mut leader: impl AsyncFnMut() -> Result<Endpoint, BoxError>,
) -> Result<Run, BoxError> {
    leader().await?.wait_ready().await?;
    let generator = Generator::new(*settings);
    generator.preload(&leader().await?).await?;
    let mut run = Run::default();
    for workload in api.workloads() {
        record(&mut run, *workload, generator.run(*workload, &leader().await?).await?);
    }
    run.puts = generator.puts();
    if api == Api::Etcd {
        run.watch = watch_load::run(settings, WATCHERS, &leader().await?).await?;
        eprintln!("  events to {WATCHERS} watchers: {}", summary(&run.watch));
    }
    Ok(run)
}

fn record(run: &mut Run, workload: Workload, load: Load) {
    let kind = if workload.gets { "gets" } else { "puts" };
    eprintln!("  {kind} of {} B, {} at a time: {}", workload.value_bytes, workload.clients, summary(&load));
    run.loads.insert(workload, load);
}

/// Returns the figures of a load in one line.
pub(crate) fn summary(load: &Load) -> String {
    let time = |us| Unit::Time.show(us);
    let mut line = Unit::Rate.show(load.rate_per_s);
    if load.all.count > 0 {
        line += &format!(", p50 {}, p99 {}", time(load.all.p50_us as f64), time(load.all.p99_us as f64));
    }
    line += &format!("; each took the generator {}", time(generator_cpu_us(load)));
    if !load.costs.is_empty() {
        line += &format!(", the nodes {}", time(nodes_cpu_us(load)));
    }
    line
}
