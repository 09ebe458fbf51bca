//! The relay of a local cluster: a port for every ordered pair of nodes, and a control port.
//!
//! ```text
//!   base port      7000
//!   node i         7000 + i                   listens here, as it does without a relay
//!   control        7100 (TCP)                 kv-service relay … --control
//!   i dials j at   7100 + 10 i + j            given to node i with --peer
//! ```

use std::net::Ipv4Addr;

use kv_relay::{Change, LinkName, LinkPattern, Relay, RelayConfig, RouteConfig};

use super::ClusterArgs;
use super::control::Outcome;
use super::nodes::{NodePlan, relay_control, relay_port};
use crate::error::ServiceError;

/// Starts a relay between the founders if `--relay` is set. Nodes that joined later are dialed directly.
pub(super) async fn start(arguments: &ClusterArgs, nodes: &[NodePlan]) -> Result<Option<Relay>, ServiceError> {
    if !arguments.relay {
        return Ok(None);
    }
    let links = nodes.iter().flat_map(|from| from.peers.iter().map(move |(to, _)| (from.id, *to)));
    let routes = links.filter_map(|(from, to)| {
        let target = nodes.iter().find(|node| node.id == to)?;
        Some(RouteConfig {
            link: LinkName::new(from.into(), to.into()),
            listen: relay_port(arguments, from, to),
            target: (Ipv4Addr::LOCALHOST, target.port).into(),
        })
    });
    let config =
        RelayConfig { seed: arguments.relay_seed, control: relay_control(arguments), routes: routes.collect() };
    Ok(Some(Relay::start(config).await?))
}

/// Cuts all links of a node, in both directions.
pub(super) fn partition(relay: Option<&Relay>, id: u16) -> Outcome {
    set_cut(relay, &[LinkPattern::out_of(id.into()), LinkPattern::into(id.into())], true)?;
    Ok(format!("node {id} is partitioned from the other nodes"))
}

/// Ends all cuts, and keeps the delays and losses that `kv-service relay` has set.
pub(super) fn heal(relay: Option<&Relay>) -> Outcome {
    set_cut(relay, &[LinkPattern::ALL], false)?;
    Ok("all partitions are healed".to_owned())
}

fn set_cut(relay: Option<&Relay>, links: &[LinkPattern], is_cut: bool) -> Result<(), String> {
    let relay = relay.ok_or("this cluster has no relay to cut its links; start the cluster again with --relay")?;
    relay.links().change(links, &Change::cut(is_cut)).map(drop).map_err(|error| error.to_string())
}

pub(super) fn welcome(arguments: &ClusterArgs, program: &str) -> String {
    let (control, seed) = (relay_control(arguments), arguments.relay_seed);
    format!(
        "
The nodes reach each other through a relay (control {control}, seed {seed}):

  {program} relay set --link 1:2 --delay-ms 20 --jitter-ms 5 --loss 5% --control {control}
  {program} relay cut --link 1:all --control {control}
  {program} relay clear --control {control}
  {program} relay show --control {control}
"
    )
}
