//! Injects the fault of a plan, and repairs it.

use consensus_api::{MemberChange, NodeId};
use runtime::time::sleep;

use super::SECOND;
use super::load::Load;
use super::plan::{Bottleneck, CAPACITY_PER_S, Fault, Plan};
use crate::peers::Path;
use crate::tcp::Dns;
use crate::{BoxError, Cluster, Port};

/// The share of the capacity that a slowdown leaves.
const SLOW_SHARE: f64 = 0.1;
/// While DNS fails, a client may ask this often per second for each name.
const LOOKUPS_PER_S_MAX: f64 = 3.0;

/// Returns once the fault is over.
pub(super) async fn inject(cluster: &Cluster, plan: Plan, load: &Load) -> Result<(), BoxError> {
    let leader = cluster.wait_for_leader().await?;
    let node = if plan.hits_leader {
        leader
    } else {
        NodeId((leader.0 + runtime::random() % (plan.nodes - 1)) % plan.nodes + 1)
    };
    load.set_quiet_except(plan.is_quiet.then_some(node));
    match plan.fault {
        Fault::Kill => cluster.kill(node),
        Fault::PowerOff => cluster.power_off(node),
        Fault::Pause => cluster.set_paused(node, true),
        Fault::Isolate => cluster.isolate(&[node]),
        Fault::HungDisk => cluster.set_disk_hung(node, true),
        Fault::NoQuorum => cluster.isolate(&cluster.ids()),
        Fault::DropConnections => cluster.tcp.drop_connections(50),
        Fault::DnsFailure => return fail_dns(cluster, plan, load).await,
        Fault::Moves => return move_members(cluster, plan).await,
        Fault::Slowdown(_) => {
            for share in [0.6, 0.4, 0.2].into_iter().filter(|_| plan.is_gradual) {
                limit_capacity(cluster, plan, share);
                sleep(2 * SECOND).await;
            }
            limit_capacity(cluster, plan, SLOW_SHARE);
        }
        Fault::Overload(_) => load.set_puts_per_s(3.0 * CAPACITY_PER_S as f64),
    }
    sleep(plan.duration).await;
    if let Fault::Slowdown(_) = plan.fault {
        cluster.scale_remaining_work(SLOW_SHARE);
    }
    cluster.isolate(&[]);
    cluster.set_paused(node, false);
    cluster.set_disk_hung(node, false);
    limit_capacity(cluster, plan, 1.0);
    load.set_puts_per_s(plan.puts_per_s());
    load.set_quiet_except(None);
    cluster.start(node)
}

/// Gives the plan's bottleneck this share of its capacity.
pub(super) fn limit_capacity(cluster: &Cluster, plan: Plan, share: f64) {
    let put_ns = (1e9 / (share * CAPACITY_PER_S as f64)) as u64;
    let bytes_per_second = Some(plan.value_bytes() * 1_000_000_000 / put_ns);
    let all = cluster.ids().into_iter();
    match plan.bottleneck() {
        Some(Bottleneck::Links) => cluster.set_paths(|_, _, lan| Path { bytes_per_second, ..lan }),
        Some(Bottleneck::Disks) => {
            all.for_each(|id| cluster.change_costs(id, |it| it.sync_kibibyte_ns = put_ns * 1024 / plan.value_bytes()))
        }
        Some(Bottleneck::StateMachine) => all.for_each(|id| cluster.change_costs(id, |it| it.change_ns = put_ns)),
        None => {}
    }
}

async fn fail_dns(cluster: &Cluster, plan: Plan, load: &Load) -> Result<(), BoxError> {
    let before = cluster.tcp.lookups();
    cluster.tcp.set_dns(if plan.is_gradual { Dns::Silent } else { Dns::Failing });
    cluster.tcp.reset_connections();
    sleep(plan.duration).await;
    cluster.tcp.set_dns(Dns::Working);
    let (lookups, names) = (cluster.tcp.lookups() - before, load.clients() as u64 * plan.nodes);
    if lookups as f64 > LOOKUPS_PER_S_MAX * plan.duration.as_secs_f64() * names as f64 {
        return Err(format!("backoff: the clients send {lookups} queries in {:?}", plan.duration).into());
    }
    Ok(())
}

/// Moves more members than a client has room for addresses, or each member once.
async fn move_members(cluster: &Cluster, plan: Plan) -> Result<(), BoxError> {
    for id in cluster.ids().into_iter().cycle().take(if plan.is_gradual && !plan.hits_leader {
        40
    } else {
        plan.nodes as usize
    }) {
        cluster.relocate(id)?;
        let leader = cluster.node(cluster.wait_for_leader().await?).ok_or("the leader does not run")?;
        leader.change_members(&[MemberChange::SetAddress(id, cluster.address(id, Port::Native))]).await?;
        sleep(SECOND).await;
    }
    Ok(())
}
