//! The command line: runs a relay, or controls a running one.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::str::FromStr;

use clap::{Args, Parser, Subcommand};

use crate::control::{self, Request};
use crate::error::RelayError;
use crate::faults::{Change, Faults};
use crate::names::{LinkName, LinkPattern};
use crate::relay::{Relay, RelayConfig, RouteConfig};
use crate::report::LinkReport;

/// A UDP relay that injects faults: delay, loss, duplication, reordering and partitions, for each directed link.
#[derive(Debug, Parser)]
#[command(name = "kv-relay", version, disable_help_subcommand = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a relay until Ctrl-C
    Run(RunArgs),
    #[command(flatten)]
    Control(ControlCommand),
}

/// Options of a relay between nodes that are started separately
#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// The address at which a node listens; once for each node
    #[arg(long = "node", value_name = "ID=HOST:PORT", required = true, value_parser = node_address)]
    pub nodes: Vec<(u64, SocketAddr)>,
    /// The relay's address for packets from FROM to TO; a free port if not given
    #[arg(long = "listen", value_name = "FROM:TO=HOST:PORT", value_parser = listen_address)]
    pub listens: Vec<(LinkName, SocketAddr)>,
    /// The control address, on loopback
    #[arg(long, env = "QUORATE_RELAY_CONTROL", value_name = "HOST:PORT", default_value = "127.0.0.1:7100")]
    pub control: SocketAddr,
    /// The seed of all random decisions
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
}

/// Commands for a running relay.
#[derive(Clone, Debug, Subcommand)]
pub enum ControlCommand {
    /// Change some faults of links and keep the others
    Set(SetArgs),
    /// Drop all packets, including those in transit
    Cut(SelectedLinks),
    /// End a cut and keep other faults
    Heal(SelectedLinks),
    /// Remove all faults
    Clear(SelectedLinks),
    /// Show faults and counters
    Show(SelectedLinks),
}

/// Selects a relay and its links.
#[derive(Args, Clone, Debug)]
pub struct SelectedLinks {
    /// The links: 1:2 is what node 1 sends to node 2; also 1:all, all:2, all. May be repeated
    #[arg(long = "link", value_name = "FROM:TO", default_value = "all")]
    pub links: Vec<LinkPattern>,
    /// The relay's control address, which it prints when it starts
    #[arg(long, env = "QUORATE_RELAY_CONTROL", value_name = "HOST:PORT", default_value = "127.0.0.1:7100")]
    pub control: SocketAddr,
    /// Print JSON, one link per line
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Clone, Debug)]
pub struct SetArgs {
    #[command(flatten)]
    pub selected: SelectedLinks,
    #[command(flatten)]
    pub change: Change,
}

/// Parses `NAME=HOST:PORT`.
fn named_address<N: FromStr>(text: &str, example: &'static str) -> Result<(N, SocketAddr), RelayError> {
    let parts = text.split_once('=');
    let parsed = parts.and_then(|(name, address)| Some((name.parse().ok()?, address.parse().ok()?)));
    parsed.ok_or_else(|| RelayError::MalformedAddress { found: text.to_owned(), example })
}

fn node_address(text: &str) -> Result<(u64, SocketAddr), RelayError> {
    named_address(text, "ID=HOST:PORT, for example 2=127.0.0.1:7002")
}

fn listen_address(text: &str) -> Result<(LinkName, SocketAddr), RelayError> {
    named_address(text, "FROM:TO=HOST:PORT, for example 1:2=127.0.0.1:7112")
}

impl RunArgs {
    /// Returns the configuration of a relay with a route for every ordered pair of nodes.
    ///
    /// # Errors
    /// [`RelayError::Count`] if there are fewer than two nodes or a node is given twice, [`RelayError::UnknownNode`] if
    /// `--listen` names a node without `--node`, and [`RelayError::DuplicateRoute`] if `--listen` names a link twice.
    pub fn config(&self) -> Result<RelayConfig, RelayError> {
        let nodes: BTreeMap<u64, SocketAddr> = self.nodes.iter().copied().collect();
        if nodes.len() != self.nodes.len() || nodes.len() < 2 {
            let range = "at least two, and each node once, with --node ID=HOST:PORT";
            return Err(RelayError::Count { what: "different nodes", found: nodes.len(), range });
        }
        let mut listens = BTreeMap::new();
        for (link, address) in &self.listens {
            if !nodes.contains_key(&link.from) || !nodes.contains_key(&link.to) {
                return Err(RelayError::UnknownNode { link: *link });
            }
            if listens.insert(*link, *address).is_some() {
                return Err(RelayError::DuplicateRoute { link: *link });
            }
        }
        let ids: Vec<u64> = nodes.keys().copied().collect();
        let route = |link: LinkName| {
            let free = SocketAddr::from(([127, 0, 0, 1], 0));
            RouteConfig { link, listen: listens.get(&link).copied().unwrap_or(free), target: nodes[&link.to] }
        };
        let routes = LinkName::among(&ids).into_iter().map(route).collect();
        Ok(RelayConfig { seed: self.seed, control: self.control, routes })
    }
}

/// Runs a relay until Ctrl-C, or sends a command to a running relay.
///
/// # Errors
/// The errors of [`RunArgs::config`] and [`Relay::start`], or the errors of [`control()`]. [`RelayError::Io`] if the
/// output cannot be written or Ctrl-C cannot be handled.
pub async fn execute(command: Command) -> Result<(), RelayError> {
    match command {
        Command::Run(arguments) => run(&arguments).await,
        Command::Control(command) => control(command).await,
    }
}

async fn run(arguments: &RunArgs) -> Result<(), RelayError> {
    let config = arguments.config()?;
    let relay = Relay::start(config.clone()).await?;
    let mut text = String::from("start the nodes with these flags:\n\n");
    for (node, _) in &arguments.nodes {
        text += &format!("  node {node}:");
        for link in config.routes.iter().map(|route| route.link).filter(|link| link.from == *node) {
            let port = relay.port(link).map_or_else(String::new, |port| port.to_string());
            text += &format!(" --peer {}={port}", link.to);
        }
        text += "\n";
    }
    text += &format!(
        "\nseed {}; to inject faults: kv-relay set --control {} --link 1:2 --delay-ms 20 --loss 5%\n",
        config.seed,
        relay.control()
    );
    print(&text)?;
    tokio::signal::ctrl_c().await.map_err(|source| RelayError::Io { what: "cannot wait for Ctrl-C", source })
}

/// Sends a command to a running relay, and prints the state of the links.
///
/// # Errors
/// [`RelayError::OutOfRange`] if a fault has an invalid value, the errors of [`control::send`], and [`RelayError::Io`]
/// if the output cannot be written.
pub async fn control(command: ControlCommand) -> Result<(), RelayError> {
    let change = |selected: &SelectedLinks, change| Request::Change { links: selected.links.clone(), change };
    let (selected, request) = match command {
        ControlCommand::Set(SetArgs { selected, change: new_faults }) => {
            // Reports invalid values without asking the relay.
            Faults::default().with(&new_faults)?;
            let request = change(&selected, new_faults);
            (selected, request)
        }
        ControlCommand::Cut(selected) => (selected.clone(), change(&selected, Change::cut(true))),
        ControlCommand::Heal(selected) => (selected.clone(), change(&selected, Change::cut(false))),
        ControlCommand::Clear(selected) => (selected.clone(), Request::Clear { links: selected.links }),
        ControlCommand::Show(selected) => (selected.clone(), Request::Show { links: selected.links }),
    };
    let reports = control::send(selected.control, &request).await?;
    let line = |report: &LinkReport| match selected.json {
        true => serde_json::to_string(report).map_err(io::Error::from),
        false => Ok(report.to_string()),
    };
    let lines: io::Result<Vec<String>> = reports.iter().map(line).collect();
    let lines = lines.map_err(|source| RelayError::Io { what: "cannot write the result", source })?;
    print(&(lines.join("\n") + "\n"))
}

/// Prints to stdout. A closed pipe (`| head`) is not an error.
fn print(text: &str) -> Result<(), RelayError> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        outcome => outcome.map_err(|source| RelayError::Io { what: "cannot write the result", source }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use clap::CommandFactory;

    use super::*;

    fn run_arguments(line: &[&str]) -> RunArgs {
        match Cli::try_parse_from(["kv-relay", "run"].iter().chain(line)).unwrap().command {
            Command::Run(arguments) => arguments,
            other => panic!("not run: {other:?}"),
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_pair_of_nodes_gets_a_route() {
        let nodes = ["--node", "1=127.0.0.1:7001", "--node", "2=127.0.0.1:7002"];
        let config = run_arguments(&[&nodes[..], &["--listen", "1:2=127.0.0.1:7112"]].concat()).config().unwrap();
        let shown: Vec<String> =
            config.routes.iter().map(|route| format!("{} {} {}", route.link, route.listen, route.target)).collect();
        assert_eq!(shown, ["1:2 127.0.0.1:7112 127.0.0.1:7002", "2:1 127.0.0.1:0 127.0.0.1:7001"]);
    }

    #[test]
    fn invalid_routes_are_rejected_with_a_remedy() {
        let [one, two] = [["--node", "1=127.0.0.1:7001"], ["--node", "2=127.0.0.1:7002"]];
        let listen = ["--listen", "1:2=127.0.0.1:7112"];
        let error = |line: &[[&str; 2]]| run_arguments(&line.concat()).config().unwrap_err().to_string();
        assert!(error(&[one]).contains("at least two"));
        assert!(error(&[one, one]).contains("each node once"));
        assert!(error(&[one, two, listen, listen]).contains("given twice"));
        assert!(error(&[one, two, ["--listen", "1:3=127.0.0.1:7113"]]).contains("add --node"));
    }

    #[test]
    fn set_selects_links_and_changes_their_faults() {
        let line = ["kv-relay", "set", "--link", "1:2", "--link", "2:all", "--delay-ms", "20", "--loss", "5%"];
        let Command::Control(ControlCommand::Set(arguments)) = Cli::try_parse_from(line).unwrap().command else {
            panic!("not set")
        };
        assert_eq!(arguments.selected.links, ["1:2".parse().unwrap(), "2:all".parse().unwrap()]);
        assert_eq!(arguments.change.delay_us, Some(20_000));
        assert_eq!(arguments.change.loss.unwrap().permille(), 50);
        assert_eq!(arguments.change.jitter_us, None);
        let short_delay = ["kv-relay", "set", "--delay-ms", "0.25", "--jitter-ms", "0.05"];
        let Command::Control(ControlCommand::Set(arguments)) = Cli::try_parse_from(short_delay).unwrap().command else {
            panic!("not set")
        };
        assert_eq!((arguments.change.delay_us, arguments.change.jitter_us), (Some(250), Some(50)));
    }
}
