//! The built-in networks, and their translation to link faults and node flags.
//!
//! | network | meaning |
//! | --- | --- |
//! | `loopback` | direct |
//! | `relay` | through a relay without faults: shows the relay's cost |
//! | `lan` | round trip of 0.5 ms |
//! | `wan20`, `wan80` | round trip of 20 and 80 ms, with a jitter of a tenth on average |
//! | `loss0.1`, `loss1`, `loss5` | `lan`, with this percentage of packets lost |
//! | `slow-link` | `relay`, with 20 ms from node 1 to node 2 |
//! | `slow-follower` | `relay`, with 20 ms to and from node 3 |
//! | `slow-disk`, `slow-leader-disk` | `relay`, with 10 ms more for each write of the log at node 3, or at node 1 |
//!
//! Node 1 leads where one node or link differs from the others.

use std::collections::BTreeMap;

use udp_fault_proxy::{Change, LinkPattern, Links};

use super::plan::{Network, Plan};
use crate::BoxError;

pub(super) fn built_in() -> Vec<Network> {
    let network = |name: &str, round_trip_ms| Network { name: name.to_owned(), round_trip_ms, ..Network::default() };
    let lossy = |name, loss: &str| Network { loss: Some(loss.to_owned()), ..network(name, 0.5) };
    let slow_links = |name, links: &[&str]| Network {
        links: links.iter().map(|&link| link.to_owned()).collect(),
        ..network(name, 40.0)
    };
    let slow_disk = |name, node| Network { log_delay_ms: 10, log_delay_at: Some(node), ..network(name, 0.0) };
    vec![
        Network { relay: false, ..network("loopback", 0.0) },
        network("relay", 0.0),
        network("lan", 0.5),
        Network { jitter_ms: 1.0, ..network("wan20", 20.0) },
        Network { jitter_ms: 4.0, ..network("wan80", 80.0) },
        lossy("loss0.1", "0.1%"),
        lossy("loss1", "1%"),
        lossy("loss5", "5%"),
        slow_links("slow-link", &["1:2"]),
        slow_links("slow-follower", &["3:all", "all:3"]),
        slow_disk("slow-disk", 3),
        slow_disk("slow-leader-disk", 1),
    ]
}

impl Plan {
    /// A network of the plan replaces a built-in one of the same name.
    pub fn network(&self, name: &str) -> Option<Network> {
        self.networks.iter().cloned().chain(built_in()).find(|network| network.name == name)
    }
}

impl Network {
    /// Whether it matters which node leads.
    pub fn is_uneven(&self) -> bool {
        !self.links.is_empty() || !self.positions_ms.is_empty() || self.log_delay_at.is_some()
    }

    /// More flags for nodes with a slow disk.
    pub fn flags(&self, nodes: u64) -> BTreeMap<u64, Vec<String>> {
        if self.log_delay_ms == 0 {
            return BTreeMap::new();
        }
        let slow = (1..=nodes).filter(|id| self.log_delay_at.is_none_or(|at| at == *id));
        slow.map(|id| (id, vec!["--log-delay-ms".to_owned(), self.log_delay_ms.to_string()])).collect()
    }

    /// The affected links.
    pub fn patterns(&self) -> Result<Vec<LinkPattern>, BoxError> {
        if self.links.is_empty() {
            return Ok(vec![LinkPattern::ALL]);
        }
        Ok(self.links.iter().map(|link| link.parse()).collect::<Result<_, _>>()?)
    }

    /// The fault on these links.
    pub fn change(&self) -> Result<Change, BoxError> {
        Ok(Change {
            delay_us: Some(microseconds(self.round_trip_ms / 2.0)),
            jitter_us: Some(microseconds(self.jitter_ms)),
            loss: Some(self.loss.as_deref().unwrap_or("0%").parse()?),
            ..Change::default()
        })
    }

    /// Configures the links of a relay.
    pub fn apply(&self, links: &Links) -> Result<(), BoxError> {
        links.change(&self.patterns()?, &self.change()?)?;
        for (link, delay_us) in self.delays_by_position_us() {
            links.change(&[link], &Change { delay_us: Some(delay_us), ..Change::default() })?;
        }
        Ok(())
    }

    fn delays_by_position_us(&self) -> Vec<(LinkPattern, u64)> {
        let mut delays = Vec::new();
        for (from, here) in (1..).zip(&self.positions_ms) {
            for (to, there) in (1..).zip(&self.positions_ms).filter(|(to, _)| *to != from) {
                delays.push((LinkPattern { from: Some(from), to: Some(to) }, microseconds((here - there).abs() / 2.0)));
            }
        }
        delays
    }
}

fn microseconds(ms: f64) -> u64 {
    (ms * 1000.0).round() as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn network(name: &str) -> Network {
        built_in().into_iter().find(|network| network.name == name).unwrap()
    }

    #[test]
    fn a_packet_takes_half_of_a_round_trip() {
        let lan = network("lan").change().unwrap();
        assert_eq!((lan.delay_us, lan.jitter_us), (Some(250), Some(0)));
        let wan = network("wan80").change().unwrap();
        assert_eq!((wan.delay_us, wan.jitter_us), (Some(40_000), Some(4_000)));
        assert_eq!(network("loss0.1").change().unwrap().loss.unwrap().permille(), 1);
    }

    #[test]
    fn the_distance_of_two_nodes_is_their_round_trip() {
        let line = Network { positions_ms: vec![0.0, 1.0, 20.0], ..Network::default() };
        let delays = line.delays_by_position_us();
        assert!(line.is_uneven() && delays.len() == 6 && delays.contains(&("3:2".parse().unwrap(), 9_500)));
    }

    #[test]
    fn links_and_disks_that_differ_are_named() {
        assert_eq!(network("slow-follower").patterns().unwrap(), [LinkPattern::out_of(3), LinkPattern::into(3)]);
        assert_eq!(network("relay").patterns().unwrap(), [LinkPattern::ALL]);
        let flags = network("slow-leader-disk").flags(3);
        assert_eq!(flags, [(1, vec!["--log-delay-ms".to_owned(), "10".to_owned()])].into());
        assert!(network("slow-link").is_uneven() && !network("loss5").is_uneven());
    }

    #[test]
    fn a_network_of_the_plan_hides_a_built_in_one() {
        let text = "[[network]]\nname = \"lan\"\nround_trip_ms = 2.0\n";
        let plan: Plan = toml::from_str(text).unwrap();
        assert_eq!(plan.network("lan").unwrap().round_trip_ms, 2.0);
        assert!(plan.network("loopback").is_some_and(|network| !network.relay));
        assert!(plan.network("moon").is_none());
    }
}
