//! The values of the options on which all members [must agree](EngineOption::must_agree).
//!
//! They are part of the [`InitialCluster`](crate::InitialCluster), and so of the cluster id. The initial members
//! compare them in their handshakes. A node that joins or restarts takes them from its cluster.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer;
use serde::de::Error;
use serde::{Deserialize, Serialize};

use super::{EngineOption, EngineOptions, OptionError, OptionKind, OptionValue};

/// These bounds let two sets of values fit into the packet that rejects a peer.
const OPTIONS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 40;
/// Begins the name of an option that every member must know. The name is stored, and is part of the cluster id.
const REQUIRED: char = '!';

/// Values of options that must agree, by name. The names are safe to log, even if a peer has sent them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AgreedOptions(BTreeMap<String, OptionValue>);

impl AgreedOptions {
    /// Returns the values for a new cluster. They include defaults, since a later build may have other defaults.
    ///
    /// # Panics
    /// If the declarations exceed the bounds that [`EngineOption`] states.
    pub fn for_new_cluster(declared: &[EngineOption], options: &EngineOptions) -> AgreedOptions {
        AgreedOptions::collect(declared, |option| Some(options.get(option)))
    }

    /// Returns only the explicitly set values of the options that must agree.
    ///
    /// # Panics
    /// If the declarations exceed the bounds that [`EngineOption`] states.
    pub fn given(declared: &[EngineOption], options: &EngineOptions) -> AgreedOptions {
        AgreedOptions::collect(declared, |option| options.given(option))
    }

    fn collect(declared: &[EngineOption], value: impl Fn(&EngineOption) -> Option<OptionValue>) -> AgreedOptions {
        // An option that is off is left out, so that a node can join without naming it.
        let is_off = |option: &EngineOption| is_optional(option) && value(option) == Some(OptionValue::Number(0));
        let must_agree = declared.iter().filter(|option| option.must_agree && !is_off(option));
        let values = must_agree.filter_map(|option| Some((key_of(option), value(option)?)));
        let agreed = AgreedOptions(values.collect());
        assert!(agreed.is_valid(), "too many options must agree, or a name is invalid: {agreed}");
        agreed
    }

    /// Returns a member's effective options: the cluster's values for the options that must agree, and the member's own
    /// values for the rest.
    ///
    /// # Errors
    /// [`OptionError::Disagrees`] if the member sets a value that differs from the cluster's, and
    /// [`OptionError::Lacking`] if the cluster depends on an option that is not declared.
    pub fn apply_to(&self, declared: &[EngineOption], mut own: EngineOptions) -> Result<EngineOptions, OptionError> {
        let mut required = self.0.keys().filter_map(|key| key.strip_prefix(REQUIRED));
        if let Some(name) = required.find(|name| declared.iter().all(|option| option.name != *name)) {
            return Err(OptionError::Lacking { name: name.to_owned() });
        }
        for option in declared.iter().filter(|option| option.must_agree) {
            let agreed = self.0.get(&key_of(option)).copied().unwrap_or_else(|| option.default_value());
            if let Some(given) = own.given(option).filter(|given| *given != agreed) {
                return Err(OptionError::Disagrees { name: option.name, given, agreed });
            }
            own.set(option, agreed);
        }
        Ok(own)
    }

    /// Checks that a node which wants to join has named every option that a member must know. A node cannot name an option that
    /// its build lacks.
    ///
    /// # Errors
    /// [`OptionError::NotNamed`].
    pub fn check_named(&self, assignments: &[String]) -> Result<(), OptionError> {
        let required = self.0.iter().filter_map(|(key, value)| Some((key.strip_prefix(REQUIRED)?, value)));
        let is_named = |name: &str| assignments.iter().any(|it| it.split('=').next() == Some(name));
        let missing =
            Vec::from_iter(required.filter(|(name, _)| !is_named(name)).map(|(name, it)| format!("{name}={it}")));
        if missing.is_empty() { Ok(()) } else { Err(OptionError::NotNamed { assignments: missing }) }
    }

    /// Returns the values as [`EngineOptions::parse`] reads them, in a fixed order.
    pub fn assignments(&self) -> Vec<String> {
        self.0.iter().map(|(key, value)| format!("{}={value}", name_of(key))).collect()
    }

    fn is_valid(&self) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        self.0.len() <= OPTIONS_MAX
            && self
                .0
                .keys()
                .map(|key| name_of(key))
                .all(|name| name.len() <= NAME_BYTES_MAX && name.bytes().all(is_allowed))
    }
}

fn is_optional(option: &EngineOption) -> bool {
    matches!(option.kind, OptionKind::Optional { .. })
}

fn key_of(option: &EngineOption) -> String {
    if is_optional(option) { format!("{REQUIRED}{}", option.name) } else { option.name.to_owned() }
}

fn name_of(key: &str) -> &str {
    key.strip_prefix(REQUIRED).unwrap_or(key)
}

impl fmt::Display for AgreedOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("none") } else { f.write_str(&self.assignments().join(", ")) }
    }
}

impl<'de> Deserialize<'de> for AgreedOptions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AgreedOptions, D::Error> {
        let options = AgreedOptions(BTreeMap::deserialize(deserializer)?);
        if options.is_valid() { Ok(options) } else { Err(Error::custom("invalid engine options")) }
    }
}
