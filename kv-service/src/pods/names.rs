//! The addresses and node ids of a set's pods.
//!
//! ```text
//!   quorate-2.quorate.default.svc:7001      node id 3     the founder
//!   ╰─set─╯ ╰ ordinal                       node id 503   a successor, which joined in generation 5
//! ```

use consensus_api::{MEMBERS_MAX, NodeId};

/// The last two digits of a node id are its pod's ordinal plus one.
const IDS_PER_GENERATION: u64 = 100;

/// A pod's advertised address, divided at its ordinal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodNames {
    pub(super) set: String,
    pub(super) ordinal: usize,
    /// The labels after the first, each with its leading dot.
    domain: String,
    port: String,
}

impl PodNames {
    /// Parses `SET-ORDINAL[.DOMAIN]:PORT`.
    pub(super) fn parse(address: &str) -> Option<PodNames> {
        let (host, port) = address.rsplit_once(':')?;
        let (label, domain) = host.split_at(host.find('.').unwrap_or(host.len()));
        let (set, ordinal) = label.rsplit_once('-')?;
        let ordinal = ordinal.parse().ok().filter(|ordinal| *ordinal < MEMBERS_MAX)?;
        let names = PodNames { set: set.to_owned(), ordinal, domain: domain.to_owned(), port: port.to_owned() };
        (!set.is_empty() && names.address(ordinal) == address).then_some(names)
    }

    pub(super) fn host(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}{}", self.set, self.domain)
    }

    pub(super) fn address(&self, ordinal: usize) -> String {
        format!("{}:{}", self.host(ordinal), self.port)
    }

    /// Returns the ordinal of the pod at `address`, or `None` if the address is not in this set.
    pub(super) fn ordinal_of(&self, address: &str) -> Option<usize> {
        PodNames::parse(address).map(|names| names.ordinal).filter(|ordinal| self.address(*ordinal) == address)
    }
}

pub(super) fn founder_id(ordinal: usize) -> NodeId {
    NodeId(ordinal as u64 + 1)
}

/// Returns the id for a pod that joins members of this `version`. Its joining raises the version, so its successor gets
/// another id.
///
/// A recovered cluster counts its versions from zero but keeps its founder's id, so the cluster may refuse this id.
/// The pod then discards its directory, and must choose an id above the `discarded` id.
pub(super) fn joiner_id(ordinal: usize, version: u64, discarded: Option<NodeId>) -> NodeId {
    let generation = version.max(discarded.map_or(0, |id| id.0 / IDS_PER_GENERATION)) + 1;
    NodeId(generation.saturating_mul(IDS_PER_GENERATION).saturating_add(founder_id(ordinal).0))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_other_pods_differ_only_in_the_ordinal() {
        let names = PodNames::parse("my-db-1.my-db.shop-2.svc:7001").unwrap();
        assert_eq!((&*names.set, names.ordinal), ("my-db", 1));
        assert_eq!(names.address(10), "my-db-10.my-db.shop-2.svc:7001");
        assert_eq!(names.ordinal_of("my-db-4.my-db.shop-2.svc:7001"), Some(4));
        assert_eq!(names.ordinal_of("my-db-4.my-db.other.svc:7001"), None);
        assert_eq!(PodNames::parse("db-0:1").unwrap().host(2), "db-2");
        for address in ["db:1", "db-0", "db-01:1", "db-+1:1", "-0:1", "db-32:1", "db.a-1:1", "10.0.0.1:1"] {
            assert_eq!(PodNames::parse(address), None, "{address}");
        }
    }

    #[test]
    fn a_pod_never_gets_the_id_of_its_predecessor() {
        assert_eq!([founder_id(2), joiner_id(2, 0, None), joiner_id(2, 4, None)], [3, 103, 503].map(NodeId));
        assert_eq!(joiner_id(2, 4, Some(NodeId(503))), NodeId(603));
    }
}
