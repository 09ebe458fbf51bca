//! Engine options: typed settings that an engine declares, each with a default.
//!
//! An engine lists its options in [`EngineInfo::options`](crate::EngineInfo::options), and reads their values from
//! [`EngineConfig::options`](crate::EngineConfig::options) when it starts. [`EngineOptions::parse`] reads a user's
//! input, and [`AgreedOptions`] are the values that a cluster keeps for its lifetime.

mod agreed;
mod limits;
mod text;

use std::collections::BTreeMap;

pub use self::agreed::AgreedOptions;
pub use self::limits::limits_with;
pub use self::limits::{
    ADMISSION, GATHERING, INFLIGHT_MESSAGES_MAX, MESSAGE_BYTES_MAX, SHARED_ENTRIES, UNCOMMITTED_ENTRIES_MAX,
};
pub use self::text::OptionError;

/// The declaration of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineOption {
    /// The name on the command line and in the configuration file: lower-case words, joined by hyphens, of at
    /// most 40 bytes.
    pub name: &'static str,
    /// One sentence that says what the option does.
    pub help: &'static str,
    /// The option's type, default and bounds.
    pub kind: OptionKind,
    /// Whether safety depends on all members having the same value for the lifetime of the cluster. An engine has at
    /// most eight such options.
    pub must_agree: bool,
}

/// The type of an option, with its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionKind {
    /// An option that is on or off.
    Bool {
        /// The value if the option is not set.
        default: bool,
    },
    /// An unsigned integer within inclusive bounds.
    Number {
        /// The value if the option is not set.
        default: u64,
        /// The minimum allowed value.
        min: u64,
        /// The maximum allowed value.
        max: u64,
    },
    /// A number that switches a feature on. The default is zero, which means off.
    ///
    /// If the members must agree on the option, a cluster records it only while it is on, and a build without the option then
    /// cannot be a member.
    Optional {
        /// The maximum allowed value.
        max: u64,
        /// The name of an option that must be switched on together with this option.
        needs: Option<&'static str>,
    },
}

/// The value of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum OptionValue {
    /// The value of an [`OptionKind::Bool`] option.
    Bool(bool),
    /// The value of an [`OptionKind::Number`] or [`OptionKind::Optional`] option.
    Number(u64),
}

/// The options that are set. Every other option has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EngineOptions(BTreeMap<&'static str, OptionValue>);

impl EngineOption {
    /// Declares an optimisation that is on by default, and that each node may switch off by itself.
    pub const fn optimisation(name: &'static str, help: &'static str) -> EngineOption {
        EngineOption { name, help, kind: OptionKind::Bool { default: true }, must_agree: false }
    }

    /// Returns the value that the option has if it is not set.
    pub fn default_value(&self) -> OptionValue {
        match self.kind {
            OptionKind::Bool { default } => OptionValue::Bool(default),
            OptionKind::Number { default, .. } => OptionValue::Number(default),
            OptionKind::Optional { .. } => OptionValue::Number(0),
        }
    }

    fn allows(&self, value: OptionValue) -> bool {
        match (self.kind, value) {
            (OptionKind::Bool { .. }, OptionValue::Bool(_)) => true,
            (OptionKind::Number { min, max, .. }, OptionValue::Number(number)) => (min..=max).contains(&number),
            (OptionKind::Optional { max, .. }, OptionValue::Number(number)) => number <= max,
            _ => false,
        }
    }
}

impl EngineOptions {
    /// Sets an option.
    ///
    /// # Panics
    /// If the value has a different type from the option, or is out of its bounds.
    pub fn set(&mut self, option: &EngineOption, value: OptionValue) {
        assert!(option.allows(value), "{value:?} is not a valid value of the option {}", option.name);
        self.0.insert(option.name, value);
    }

    /// Returns the option's value if it was set explicitly.
    pub fn given(&self, option: &EngineOption) -> Option<OptionValue> {
        self.0.get(option.name).copied()
    }

    /// Returns the option's value, or its default if it is not set.
    pub fn get(&self, option: &EngineOption) -> OptionValue {
        self.given(option).unwrap_or_else(|| option.default_value())
    }

    /// Returns the value of a Boolean option.
    ///
    /// # Panics
    /// If the option is a number.
    pub fn is_on(&self, option: &EngineOption) -> bool {
        let OptionValue::Bool(is_on) = self.get(option) else { panic!("the option {} is a number", option.name) };
        is_on
    }

    /// Returns the value of a numeric option.
    ///
    /// # Panics
    /// If the option is Boolean.
    pub fn number(&self, option: &EngineOption) -> u64 {
        let OptionValue::Number(number) = self.get(option) else { panic!("the option {} is Boolean", option.name) };
        number
    }
}

/// Returns the options of both lists. Two engines that declare an option with the same name share its value.
///
/// # Panics
/// If two options with the same name differ in anything but their help.
pub(crate) fn union<'a>(declared: impl IntoIterator<Item = &'a EngineOption>) -> Vec<EngineOption> {
    let mut options: Vec<EngineOption> = Vec::new();
    for option in declared.into_iter().copied() {
        match options.iter().find(|known| known.name == option.name) {
            Some(known) => assert_eq!(EngineOption { help: option.help, ..*known }, option, "rename one option"),
            None => options.push(option),
        }
    }
    options
}

#[cfg(test)]
mod tests;
