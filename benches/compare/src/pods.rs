//! Runs the pods of `--kubernetes`, with the user's `kubectl`.
//!
//! ```text
//!   compare ── kubectl create, patch, get, delete ──▶ Jobs ──▶ pods with a stock image, and a NetworkPolicy
//!      └────── kubectl exec: the programs, and a shell ───────▶
//! ```
//!
//! Kubernetes places the pods, replaces those that are lost, and removes everything when `compare` stops extending the
//! deadline of the Jobs. What the pods do is the caller's concern.

mod install;
mod jobs;
mod kubectl;
mod manifest;
mod status;

use std::time::Duration;

use clap::Args;

pub(crate) use self::install::install;
pub(crate) use self::jobs::Jobs;
pub(crate) use self::manifest::JobSpec;
pub(crate) use self::status::Pod;

/// The flags that exclude every flag for pods.
pub(crate) const NOT_IN_PODS: [&str; 5] = ["hosts", "fit", "merge", "shard", "cores"];

#[derive(Args, Clone)]
#[group(conflicts_with_all = NOT_IN_PODS)]
#[command(next_help_heading = "Kubernetes")]
pub(crate) struct PodFlags {
    /// Run in pods, with the current context of kubectl
    #[arg(long)]
    pub kubernetes: bool,
    /// The namespace of the pods [default: that of the context]
    #[arg(long, value_name = "NAME", requires = "kubernetes")]
    namespace: Option<String>,
    /// The image of the pods; it needs sh, coreutils, grep and the C and C++ libraries of your programs
    #[arg(long, value_name = "NAME", default_value = "debian:bookworm-slim", requires = "kubernetes")]
    image: String,
    /// The resources that each pod requests
    #[arg(long, value_name = "NAME=AMOUNT,…", default_value = "cpu=1,memory=1Gi", requires = "kubernetes")]
    #[arg(value_delimiter = ',', value_parser = parse_pair)]
    requests: Vec<(String, String)>,
    /// Use only the machines with these labels
    #[arg(long, value_name = "LABEL=VALUE,…", requires = "kubernetes")]
    #[arg(value_delimiter = ',', value_parser = parse_pair)]
    node_selector: Vec<(String, String)>,
    /// The zones that the nodes take in turn, and likewise the load generators [default: any zone]
    #[arg(long, value_name = "ZONE,…", value_delimiter = ',', requires = "kubernetes", conflicts_with = "simulated")]
    pub zones: Vec<String>,
    /// The number of pods with a load generator; with 0, one generator runs in the pod of the node that gets the load
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "kubernetes", conflicts_with = "simulated")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=16))]
    pub generators: u8,
    /// The longest wait for a pod to start
    #[arg(long, value_name = "TIME", default_value = "5m", requires = "kubernetes")]
    #[arg(value_parser = kv_relay::duration::with_unit)]
    pub start_timeout: Duration,
}

impl PodFlags {
    /// Returns the flags that affect a measurement, as a user would write them.
    pub(crate) fn of_measurement(&self) -> String {
        let pairs = |pairs: &[(String, String)]| Vec::from_iter(pairs.iter().map(|(name, it)| format!("{name}={it}")));
        let flags = [
            ("image", self.image.clone()),
            ("requests", pairs(&self.requests).join(",")),
            ("node-selector", pairs(&self.node_selector).join(",")),
            ("zones", self.zones.join(",")),
            ("generators", self.generators.to_string()),
        ];
        let given = flags.iter().filter(|(_, value)| !value.is_empty());
        given.fold("--kubernetes".to_owned(), |text, (name, value)| format!("{text} --{name} {value}"))
    }
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write it as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
