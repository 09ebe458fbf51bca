//! Regions: groups of nodes with given round trips between them, and with clients of their own.
//!
//! The figures of each region's clients are reported as a further case, which is *derived* from the measured case. So
//! tables, plots and predictions treat a region like any case.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::case::Swept;
use super::{Case, cloud_regions};

/// The longest round trip, which is twice the longest delay of the relay.
const ROUND_TRIP_MS_MAX: f64 = 120_000.0;

/// A region is a group of nodes with given round trips to the other regions. Every node belongs to one region.
///
/// Each region with clients gets the whole `rate_per_s`, `clients` and `connections` of the case, and its own share of
/// the keys. All regions run at once. The clients of a region use the leader if it is in their region at the start, and
/// otherwise the region's first node. With `client` or `spread` there is only one load.
///
/// The case itself has the figures of all clients together. The figures of a region appear as a further case, such as
/// `clients in Tokyo` or `leases, clients in Tokyo`, which `primary` and predictions can name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Region {
    /// The name in the report.
    pub name: String,
    /// The nodes of the region, at least one.
    pub nodes: Vec<u64>,
    /// The round trip to each region of the case, in their order, including this region. Each direction gets half of
    /// it. If all names are regions of AWS, the default is their measured round trips.
    #[cfg_attr(test, schemars(default))]
    pub round_trips_ms: Vec<f64>,
    /// Whether the region has clients.
    #[serde(default = "is_true")]
    pub has_clients: bool,
}

fn is_true() -> bool {
    true
}

/// The origin of a derived case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Derived {
    pub case: String,
    /// The position of the region among the [regions with clients](Case::client_regions).
    pub region: usize,
}

impl Case {
    /// Returns each region that has a load of its own, with the node that gets that load: the leader if it is in the
    /// region, and otherwise the region's first node.
    pub(crate) fn client_regions(&self) -> Vec<(&Region, u64)> {
        let leader = self.leader.unwrap_or(1);
        let regions = self.regions.iter().filter(|it| it.has_clients && self.client.is_none() && !self.spread);
        regions
            .filter_map(|it| Some((it, if it.nodes.contains(&leader) { leader } else { *it.nodes.first()? })))
            .collect()
    }

    /// Returns the delay that the regions give to the direction from one node to another.
    pub(super) fn region_delay_us(&self, from: u64, to: u64) -> u64 {
        let position = |node| self.regions.iter().position(|region| region.nodes.contains(&node));
        let round_trip_ms =
            position(from).zip(position(to)).and_then(|(from, to)| self.regions[from].round_trips_ms.get(to));
        round_trip_ms.map_or(0, |ms| (ms * 500.0).round() as u64)
    }

    /// Returns the round trip from the clients of a derived case to the nearest majority of the founders, in microseconds.
    pub(crate) fn nearest_majority_us(&self) -> Option<f64> {
        let (_, from) = *self.client_regions().get(self.derived.as_ref()?.region)?;
        let round_trip =
            |to| if to == from { 0 } else { self.region_delay_us(from, to) + self.region_delay_us(to, from) };
        let mut round_trips_us = Vec::from_iter((1..=self.nodes).map(round_trip));
        round_trips_us.sort_unstable();
        round_trips_us.get(round_trips_us.len() / 2).map(|us| *us as f64)
    }

    /// Returns whether the round trips are those of the [cloud regions](cloud_regions) with these names.
    pub(crate) fn has_cloud_regions(&self) -> bool {
        let names = Vec::from_iter(self.regions.iter().map(|region| region.name.as_str()));
        let is_measured =
            |it: &Region| cloud_regions::round_trips_ms(&it.name, &names).as_ref() == Ok(&it.round_trips_ms);
        !names.is_empty() && self.regions.iter().all(is_measured)
    }

    pub(super) fn region_rules(&self) -> [(bool, &'static str); 5] {
        let mut placed: Vec<u64> = self.regions.iter().flat_map(|region| region.nodes.clone()).collect();
        placed.sort_unstable();
        let is_row = |region: &Region| {
            region.round_trips_ms.len() == self.regions.len()
                && region.round_trips_ms.iter().all(|ms| (0.0..=ROUND_TRIP_MS_MAX).contains(ms))
        };
        let names: BTreeSet<&String> = self.regions.iter().map(|region| &region.name).collect();
        let rules = [
            (placed.into_iter().eq(1..=self.nodes), "put each node, from 1 to the number of nodes, into one region"),
            (self.regions.iter().all(is_row), "give each region one round trip of 0 to 120000 ms for every region"),
            (names.len() == self.regions.len(), "give each region its own name"),
            (
                self.regions.iter().all(|it| !it.nodes.is_empty()),
                "give each region a node; clients use a node of their region",
            ),
            (
                self.watchers.is_none() && !self.has_own_load(),
                "leave out watchers, ranges and kubernetes beside regions",
            ),
        ];
        rules.map(|(holds, remedy)| (holds || self.regions.is_empty(), remedy))
    }

    /// Returns the derived case of one region with clients, if this case has so many.
    fn of_region(&self, region: usize) -> Option<Case> {
        let regions = Some(self.client_regions()).filter(|regions| regions.len() > 1 && self.open_tail.is_none())?;
        let name = &regions.get(region)?.0.name;
        let named = |text: &str| match text {
            "" | super::case::NAME_DEFAULT => format!("clients in {name}"),
            text => format!("{text}, clients in {name}"),
        };
        Some(Case {
            name: named(&self.name),
            swept: self.swept.clone().map(|swept| Swept { series: named(&swept.series), ..swept }),
            derived: Some(Derived { case: self.name.clone(), region }),
            ..self.clone()
        })
    }
}

/// Adds the derived cases. They follow their case, or in a sweep its whole series.
pub(super) fn with_derived(cases: &[Case]) -> Vec<Case> {
    let series = |case: &Case| case.swept.as_ref().map(|swept| swept.series.clone());
    let mut all = Vec::new();
    for cases in cases.chunk_by(|one, next| one.swept.is_some() && series(one) == series(next)) {
        let regions = 0..cases.iter().map(|case| case.regions.len()).max().unwrap_or(0);
        all.extend_from_slice(cases);
        all.extend(regions.flat_map(|region| cases.iter().filter_map(move |case| case.of_region(region))));
    }
    all
}
