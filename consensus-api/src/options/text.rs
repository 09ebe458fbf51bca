//! Reads options that are written as `NAME=VALUE`, and describes them to a user.

use std::fmt;

use super::{EngineOption, EngineOptions, OptionKind, OptionValue};

/// The reason why a user's options are rejected. Each message is one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OptionError {
    /// The engine declares no option with this name.
    #[error("there is no engine option '{}'; {}", .name.escape_debug(), list(.declared))]
    Unknown {
        /// The name that the user gave.
        name: String,
        /// The options that the engine declares, which the message lists.
        declared: Vec<EngineOption>,
    },
    /// The assignment has no value.
    #[error("the engine option {} has no value; write {}=VALUE, with {}", .option.name, .option.name, .option.kind)]
    NoValue {
        /// The option that lacks a value.
        option: EngineOption,
    },
    /// The value has the wrong type or is out of bounds.
    #[error("the engine option {} is '{}'; it must be {}", .option.name, .found.escape_debug(), .option.kind)]
    BadValue {
        /// The option that was assigned.
        option: EngineOption,
        /// The value that the user gave.
        found: String,
    },
    /// An option on which all members must agree differs from the cluster's value.
    #[error(
        "the engine option {name} is {given}, but this cluster was bootstrapped with {agreed}, and all members must \
         agree on it; set it to {agreed}, or restore a backup into a new cluster"
    )]
    Disagrees {
        /// The name of the option.
        name: &'static str,
        /// The value that is set at this node.
        given: OptionValue,
        /// The value with which the cluster was bootstrapped.
        agreed: OptionValue,
    },
    /// An option is on, but an option that it [needs](OptionKind::Optional) is off.
    #[error("the engine option {name} needs the option {needed}; set both, or neither")]
    Incomplete {
        /// The name of the option that is on.
        name: &'static str,
        /// The name of the option that is off.
        needed: &'static str,
    },
    /// An option cannot be combined with another setting.
    #[error("the engine option {name} conflicts with {other}, because {reason}; leave one of them out")]
    Conflict {
        /// The name of the option.
        name: &'static str,
        /// The other setting.
        other: &'static str,
        /// Why they conflict.
        reason: &'static str,
    },
    /// A node wants to join, but has not shown that its build has the options on which the cluster depends.
    #[error(
        "every member of this cluster needs the engine options {}; start the node with them, and with a build that has them",
        .assignments.join(" and ")
    )]
    NotNamed {
        /// The options that the node has not named, each as `NAME=VALUE`.
        assignments: Vec<String>,
    },
    /// The cluster depends on an option that this build or engine does not have.
    #[error("this cluster was bootstrapped with the engine option {name}, which this build lacks; run a later build")]
    Lacking {
        /// The name of the option.
        name: String,
    },
}

fn list(declared: &[EngineOption]) -> String {
    if declared.is_empty() {
        return "this engine has no options".to_owned();
    }
    format!("use one of {}", declared.iter().map(|option| option.name).collect::<Vec<_>>().join(", "))
}

impl EngineOptions {
    /// Reads assignments of the form `NAME=VALUE`. If an option is assigned twice, the later value wins.
    ///
    /// # Errors
    /// [`OptionError`] for the first assignment that names no `declared` option, or whose value is missing or not
    /// allowed, and for an option that needs a further option.
    pub fn parse(declared: &[EngineOption], assignments: &[String]) -> Result<EngineOptions, OptionError> {
        let mut options = EngineOptions::default();
        for assignment in assignments {
            let (name, text) = assignment.split_once('=').unwrap_or((assignment, ""));
            let unknown = || OptionError::Unknown { name: name.to_owned(), declared: declared.to_vec() };
            let option = declared.iter().find(|option| option.name == name).ok_or_else(unknown)?;
            options.set(option, option.parse(text)?);
        }
        let is_on = |option: &&EngineOption| options.get(option) != option.default_value();
        for option in declared.iter().filter(is_on) {
            if let OptionKind::Optional { needs: Some(needed), .. } = option.kind
                && !declared.iter().filter(is_on).any(|other| other.name == needed)
            {
                return Err(OptionError::Incomplete { name: option.name, needed });
            }
        }
        Ok(options)
    }
}

impl EngineOption {
    fn parse(&self, text: &str) -> Result<OptionValue, OptionError> {
        let value = match text {
            "" => return Err(OptionError::NoValue { option: *self }),
            "true" => Some(OptionValue::Bool(true)),
            "false" => Some(OptionValue::Bool(false)),
            _ => text.parse().ok().map(OptionValue::Number),
        };
        let bad_value = || OptionError::BadValue { option: *self, found: text.to_owned() };
        value.filter(|value| self.allows(*value)).ok_or_else(bad_value)
    }
}

/// Describes the allowed values.
impl fmt::Display for OptionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OptionKind::Bool { .. } => f.write_str("true or false"),
            OptionKind::Number { min, max, .. } => write!(f, "a number from {min} to {max}"),
            OptionKind::Optional { max, .. } => write!(f, "a number up to {max}, or 0 for off"),
        }
    }
}

impl fmt::Display for OptionValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OptionValue::Bool(is_on) => is_on.fmt(f),
            OptionValue::Number(number) => number.fmt(f),
        }
    }
}
