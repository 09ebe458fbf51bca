//! All links of a relay, whose faults can be changed and shown while it runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::RelayError;
use crate::faults::{Change, Faults};
use crate::forwarder::Forwarder;
use crate::link::Link;
use crate::names::{LinkName, LinkPattern};
use crate::report::LinkReport;

/// A handle to all links of a relay. Clones refer to the same links.
#[derive(Clone, Debug)]
pub struct Links {
    forwarders: Arc<BTreeMap<LinkName, Arc<Forwarder>>>,
}

impl Links {
    pub(crate) fn new(forwarders: BTreeMap<LinkName, Arc<Forwarder>>) -> Links {
        Links { forwarders: Arc::new(forwarders) }
    }

    /// Changes the faults of the selected links for all later packets, and returns the links' new state.
    ///
    /// # Errors
    /// [`RelayError::NoSuchLink`] if a pattern matches no link, and [`RelayError::OutOfRange`] if a value is invalid.
    /// In both cases no link is changed.
    pub fn change(&self, patterns: &[LinkPattern], change: &Change) -> Result<Vec<LinkReport>, RelayError> {
        let selected = self.select(patterns)?;
        // An invalid value already fails for the first link, so the change is never partly applied.
        for forwarder in &selected {
            forwarder.change(change)?;
        }
        Ok(selected.into_iter().map(Forwarder::report).collect())
    }

    /// Limits the bytes per second that each node sends on all its links together. A packet beyond the default queue is lost
    /// before it enters its link, so no counter shows it.
    ///
    /// # Errors
    /// [`RelayError::OutOfRange`] if the rate is invalid.
    pub fn limit_senders(&self, rate_bytes_per_s: u64) -> Result<(), RelayError> {
        let faults =
            Faults::default().with(&Change { rate_bytes_per_s: Some(rate_bytes_per_s), ..Change::default() })?;
        let mut cards = BTreeMap::new();
        for (name, forwarder) in &*self.forwarders {
            let card = cards.entry(name.from).or_insert_with(|| Arc::new(Mutex::new(Link::new(*name, 0))));
            forwarder.card.get_or_init(|| card.clone()).lock().set_faults(faults.clone());
        }
        Ok(())
    }

    /// Removes all faults of the selected links, and returns the links' new state.
    ///
    /// # Errors
    /// [`RelayError::NoSuchLink`] if a pattern matches no link. In that case no link is changed.
    pub fn clear(&self, patterns: &[LinkPattern]) -> Result<Vec<LinkReport>, RelayError> {
        let selected = self.select(patterns)?;
        selected.iter().for_each(|forwarder| forwarder.clear());
        Ok(selected.into_iter().map(Forwarder::report).collect())
    }

    /// Returns the faults and counters of the selected links, ordered by name.
    ///
    /// # Errors
    /// [`RelayError::NoSuchLink`] if a pattern matches no link.
    pub fn show(&self, patterns: &[LinkPattern]) -> Result<Vec<LinkReport>, RelayError> {
        Ok(self.select(patterns)?.into_iter().map(Forwarder::report).collect())
    }

    /// Returns the links that match any pattern. Each pattern must match at least one link.
    fn select(&self, patterns: &[LinkPattern]) -> Result<Vec<&Forwarder>, RelayError> {
        for pattern in patterns {
            if !self.forwarders.keys().any(|link| pattern.matches(*link)) {
                let known = self.forwarders.keys().map(LinkName::to_string).collect::<Vec<_>>().join(", ");
                return Err(RelayError::NoSuchLink { pattern: *pattern, known });
            }
        }
        let is_selected = |link: &LinkName| patterns.iter().any(|pattern| pattern.matches(*link));
        Ok(self.forwarders.iter().filter(|(link, _)| is_selected(link)).map(|(_, forwarder)| &**forwarder).collect())
    }
}
