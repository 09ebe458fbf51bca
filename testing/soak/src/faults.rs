//! Performs the steps of a schedule. Checks that the cluster serves during each fault, and that every node recovers.

use std::time::{Duration, Instant};

use kv_client::protocol::RoleReply;
use kv_relay::{Change, LinkPattern};
use power_loss::UnsyncedData;
use rustix::process::Signal;

use crate::BoxError;
use crate::cluster::{Cluster, PERMANENT, clock_beside};
use crate::findings::Findings;
use crate::long_outage;
use crate::schedule::{Fault, Profile, Step};

/// A healthy majority must serve within this time after a fault, and all nodes after a repair. The limit is forty
/// election timeouts: an election takes one or two, and the rest allows for slow links, slow disks and a busy machine.
pub(crate) const SERVICE_LIMIT: Duration = Duration::from_secs(20);
/// The time limit for all nodes to be ready after a repair, and for a membership change to complete.
pub(crate) const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// This line is added to a node's log before its disk is filled.
pub(crate) const DISK_FULL: &str = "soak: the disk is full";
/// This line is added to a node's log once its disk has free space again.
pub(crate) const DISK_HAS_SPACE: &str = "soak: the disk has room";
/// This line is added to a node's log once a file of its tables is damaged.
pub(crate) const TABLES_DAMAGED: &str = "soak: the tables are damaged";
/// This line is added to a node's log once the node finds no damage any more.
pub(crate) const TABLES_INTACT: &str = "soak: the tables are intact";
const DAY_SECONDS: u64 = 86_400;

/// Injects and repairs the fault of a step. Returns how long it took until a write succeeded after the fault, or an
/// error if the cluster cannot be used any more.
pub(crate) async fn perform(cluster: &mut Cluster, step: &Step, findings: &Findings) -> Result<Duration, BoxError> {
    tokio::time::sleep(step.pause).await;
    let target = choose_target(cluster, step).await;
    eprintln!("  {:6.1} s  node {target}: {step}", findings.started.elapsed().as_secs_f64());
    let since = Instant::now();
    worsen_conditions(cluster, step)?;
    let healthy = inject(cluster, step, target, findings).await?;
    let served = cluster.serves(&healthy, SERVICE_LIMIT).await?;
    if let Err(api) = served {
        let problem = format!("{}: no write through {healthy:?} within {SERVICE_LIMIT:?}", api.name());
        findings.add(format!("node {target}: {step}: {problem}"));
    }
    tokio::time::sleep_until((since + step.duration).into()).await;
    repair(cluster, step.fault, target).await?;
    if step.fault == Fault::DamagedTable {
        wait_for_table_repair(cluster, target).await?;
    }
    restart_ended(cluster, findings)?;
    let limit = RECOVERY_LIMIT + cluster.copy_limit;
    let missing = cluster.not_ready(limit).await;
    if !missing.is_empty() {
        let problem = format!("node {target}: {step}: afterwards {missing:?} are not ready within {limit:?}");
        findings.add(problem.clone());
        return Err(problem.into());
    }
    Ok(served.unwrap_or(SERVICE_LIMIT))
}

/// Chooses the leader or another member as the target. The permanent members are never removed, and the long profile
/// never kills them, damages their tables or fills their disks. Only the links of an initial member can be cut, because
/// only those links use the relay.
async fn choose_target(cluster: &Cluster, step: &Step) -> u64 {
    let mut candidates = cluster.members();
    match step.fault {
        Fault::RemoveMember | Fault::ReplaceMember => candidates.retain(|id| !PERMANENT.contains(id)),
        Fault::CutLinks => candidates.retain(|id| cluster.founders.contains(id)),
        Fault::Kill | Fault::LongOutage | Fault::FullDisk | Fault::DamagedTable if cluster.profile == Profile::Long => {
            candidates.retain(|id| !PERMANENT.contains(id))
        }
        _ => {}
    }
    if step.at_leader {
        for id in &candidates {
            if cluster.processes.status(*id).await.is_some_and(|status| status.role == RoleReply::Leader) {
                return *id;
            }
        }
    }
    let target = candidates[step.number as usize % candidates.len()];
    if step.at_leader
        && cluster.profile == Profile::Long
        && let Ok(client) = cluster.client(&candidates)
    {
        // No candidate leads, so transfer leadership to the target. If that fails, the fault hits a follower.
        let _ = client.transfer(Some(target), SERVICE_LIMIT).await;
    }
    target
}

fn worsen_conditions(cluster: &Cluster, step: &Step) -> Result<(), BoxError> {
    if let (Some(links), Some(change)) = (cluster.processes.links(), &step.links) {
        links.change(&[LinkPattern::ALL], change)?;
    }
    if let Some(delay) = step.sync_delay {
        cluster.disks.values().try_for_each(|disk| disk.delay_syncs(delay))?;
    }
    Ok(())
}

/// Injects the fault, and returns the nodes that must keep serving.
async fn inject(cluster: &mut Cluster, step: &Step, target: u64, findings: &Findings) -> Result<Vec<u64>, BoxError> {
    let unsynced =
        |id: u64| if step.number.is_multiple_of(2) { UnsyncedData::Lost } else { UnsyncedData::Torn(step.number ^ id) };
    let all = cluster.members();
    match step.fault {
        Fault::Kill | Fault::LongOutage => cluster.processes.kill(target).map(drop)?,
        Fault::PowerLoss => cluster.lose_power(target, unsynced(target))?,
        Fault::PowerLossEverywhere => {
            cluster.processes.kill_all()?;
            all.iter().try_for_each(|id| cluster.lose_power(*id, unsynced(*id)))?;
            all.iter().try_for_each(|id| cluster.processes.start(*id))?;
            return Ok(all);
        }
        Fault::Pause => cluster.processes.signal(target, Signal::STOP)?,
        Fault::HungDisk if step.number.is_multiple_of(2) => cluster.disks[&target].hang_syncs()?,
        Fault::HungDisk => cluster.disks[&target].freeze()?,
        Fault::SlowDisk => cluster.disks[&target].delay_syncs(Duration::from_millis(50 + step.number % 950))?,
        Fault::FullDisk => {
            cluster.log(target, DISK_FULL)?;
            cluster.disks[&target].fill()?;
        }
        Fault::DamagedTable => {
            let damage = cluster.damage_tables(target, step.number)?;
            cluster.log(target, &format!("{TABLES_DAMAGED}\nsoak: {damage}"))?;
        }
        Fault::ClockStep => {
            let seconds = (step.number % (2 * DAY_SECONDS)).cast_signed() - DAY_SECONDS.cast_signed();
            clock_beside(&cluster.disks[&target]).set_offset(seconds)?;
            return Ok(all);
        }
        Fault::CutLinks => {
            let both = [LinkPattern::out_of(target), LinkPattern::into(target)];
            let cut = [&both[..1], &both[1..], &both[..]][step.number as usize % 3];
            let links = cluster.processes.links().ok_or("the cluster has no relay")?;
            links.change(cut, &Change::cut(true))?;
        }
        Fault::UnreadOutput => {
            for id in all {
                cluster.restart_unread(id).await?;
            }
            // Allow the longer limit, because a restart takes a dozen syncs and the disks may be slow.
            if cluster.serves(&cluster.members(), RECOVERY_LIMIT).await?.is_err() {
                findings.add(format!("nobody reads the nodes' output: no write within {RECOVERY_LIMIT:?}"));
            }
            cluster.processes.kill(target)?;
        }
        Fault::Transfer => {
            // The transfer may fail with slow links or disks. The old leader must then keep serving.
            let _ = cluster.client(&all)?.transfer(Some(target), SERVICE_LIMIT).await;
            return Ok(all);
        }
        Fault::SwitchEngine => {
            // The low bits of the number have chosen the target.
            if cluster.switch_engine(target, step.number >> 32, RECOVERY_LIMIT).await?.is_none() {
                findings.add(format!("node {target}: {step}: not done within {RECOVERY_LIMIT:?}"));
            }
            return Ok(all);
        }
        Fault::AddMember | Fault::RemoveMember | Fault::ReplaceMember => {
            if change_members(cluster, step.fault, target).await?.is_none() {
                findings.add(format!("node {target}: {step}: not done within {RECOVERY_LIMIT:?}"));
            }
            return Ok(cluster.members());
        }
    }
    Ok(cluster.others(target))
}

/// Adds, removes or replaces a member. Returns `None` if the change does not complete in time.
async fn change_members(cluster: &mut Cluster, fault: Fault, target: u64) -> Result<Option<()>, BoxError> {
    match fault {
        Fault::AddMember => Ok(cluster.add(false, RECOVERY_LIMIT).await?.map(drop)),
        Fault::RemoveMember => cluster.remove(target, RECOVERY_LIMIT).await,
        _ => {
            let Some(new) = cluster.add(true, RECOVERY_LIMIT).await? else { return Ok(None) };
            cluster.replace(target, new, RECOVERY_LIMIT).await
        }
    }
}

async fn repair(cluster: &mut Cluster, fault: Fault, target: u64) -> Result<(), BoxError> {
    if let Some(links) = cluster.processes.links() {
        links.clear(&[LinkPattern::ALL])?;
    }
    cluster.disks.values().try_for_each(|disk| disk.end_sync_delay().and(disk.thaw()))?;
    cluster.read_output()?;
    match fault {
        Fault::Kill | Fault::PowerLoss | Fault::UnreadOutput | Fault::DamagedTable => {
            cluster.processes.start(target)?
        }
        Fault::LongOutage => long_outage::end(cluster, target).await?,
        Fault::Pause => cluster.processes.signal(target, Signal::CONT)?,
        Fault::FullDisk => {
            cluster.processes.kill(target)?;
            cluster.disks[&target].free_capacity()?;
            cluster.log(target, DISK_HAS_SPACE)?;
            cluster.processes.start(target)?;
        }
        Fault::ClockStep => clock_beside(&cluster.disks[&target]).set_offset(0)?,
        _ => {}
    }
    Ok(())
}

/// Waits until a node has repaired its tables. A failure ends the run, so that at most one node has damage at a time.
async fn wait_for_table_repair(cluster: &Cluster, id: u64) -> Result<(), BoxError> {
    let limit = RECOVERY_LIMIT + cluster.copy_limit;
    if cluster.wait_until_intact(id, limit).await.is_none() {
        return Err(format!("node {id} has not repaired its tables within {limit:?}; see node{id}.log").into());
    }
    cluster.log(id, TABLES_INTACT)
}

/// Reports each node that exited by itself as a finding, and restarts it so that the run can continue.
fn restart_ended(cluster: &mut Cluster, findings: &Findings) -> Result<(), BoxError> {
    for id in cluster.members() {
        if cluster.processes.has_exited(id) {
            findings.add(format!("node {id} ended by itself; see node{id}.log"));
            cluster.processes.kill(id)?;
            cluster.processes.start(id)?;
        }
    }
    Ok(())
}
