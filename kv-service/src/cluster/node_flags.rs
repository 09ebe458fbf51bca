//! The node flags of `kv-service cluster`, which it passes to every node as they were typed.
//!
//! The flags are taken from [`Settings`], so `cluster` accepts a new node flag without a change here.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::settings::Settings;

/// The settings that the cluster chooses itself, or that cannot have the same value at every node.
const NOT_PASSED_ON: [&str; 14] = [
    "engine",
    "store",
    "id",
    "listen",
    "http",
    "etcd",
    "advertise",
    "advertise_http",
    "advertise_etcd",
    "data_dir",
    "peers",
    "join",
    "learner",
    "tls_dir",
];

/// The node flags from the command line and the environment, each as `--name=value`.
#[derive(Clone, Debug)]
pub(super) struct NodeFlags(Vec<String>);

impl NodeFlags {
    /// Returns the flags of one node. Its id is added to `--seed`, because nodes with the same seed would draw the same
    /// election timeouts and split the vote.
    pub(super) fn of_node(&self, id: u16) -> Vec<String> {
        let adapt = |word: &String| match word.strip_prefix("--seed=").and_then(|seed| seed.parse::<u64>().ok()) {
            Some(seed) => format!("--seed={}", seed.wrapping_add(u64::from(id))),
            None => word.clone(),
        };
        self.0.iter().map(adapt).collect()
    }
}

fn node_parser() -> Command {
    Settings::augment_args(Command::new("node").no_binary_name(true))
}

fn passed_on() -> Vec<Arg> {
    let parser = node_parser();
    parser.get_arguments().filter(|flag| !NOT_PASSED_ON.contains(&flag.get_id().as_str())).cloned().collect()
}

/// Returns the environment variables that configure a node. A node of a local cluster must not inherit them, because
/// its command line is complete.
pub(super) fn variables() -> Vec<OsString> {
    let parser = node_parser();
    let mut variables: Vec<OsString> = parser.get_arguments().filter_map(Arg::get_env).map(OsString::from).collect();
    variables.push("QUORATE_CONFIG".into());
    variables
}

/// Checks a node's command line as the node would, and ignores the environment.
pub(super) fn check(arguments: Vec<String>) -> Result<NodeConfig, ServiceError> {
    let parser = node_parser().mut_args(|flag| flag.env(None::<&'static str>));
    let settings = parser.try_get_matches_from(arguments).and_then(|matches| Settings::from_arg_matches(&matches));
    NodeConfig::check(settings.map_err(|error| ServiceError::Usage(error.to_string()))?)
}

impl Args for NodeFlags {
    fn augment_args(command: Command) -> Command {
        let command = command.args(passed_on().into_iter().map(|flag| flag.hide_short_help(true)));
        command
            .after_help("Other flags of a node, such as --reads, are passed to every node; --help lists them.")
            .after_long_help("")
    }

    fn augment_args_for_update(command: Command) -> Command {
        NodeFlags::augment_args(command)
    }
}

impl FromArgMatches for NodeFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<NodeFlags, clap::Error> {
        let mut words = Vec::new();
        for flag in passed_on() {
            let id = flag.get_id().as_str();
            let (Some(name), Some(values)) = (flag.get_long(), matches.get_raw(id)) else { continue };
            if matches.value_source(id) != Some(ValueSource::DefaultValue) {
                words.extend(values.map(|value| format!("--{name}={}", value.to_string_lossy())));
            }
        }
        Ok(NodeFlags(words))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = NodeFlags::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_that_is_not_passed_on_exists() {
        assert_eq!(passed_on().len() + NOT_PASSED_ON.len(), node_parser().get_arguments().count());
    }

    #[test]
    fn every_flag_that_is_passed_on_has_a_name_and_a_value() {
        for flag in passed_on() {
            assert!(flag.get_long().is_some() && flag.get_action().takes_values(), "{}", flag.get_id());
        }
    }
}
