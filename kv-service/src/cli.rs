//! The command line.
//!
//! ```text
//!   kv-service [node] --engine …               a node                 → node
//!   kv-service cluster                         a local cluster        → cluster
//!   kv-service put | get | append | … members  commands for a cluster → kv-cli
//!   kv-service repl | bench | lock | session
//!   kv-service user | auth | cert
//!   kv-service import | export                 from and to etcd       → kv-cli
//!   kv-service relay                           network faults         → kv-relay
//!   kv-service snapshot | inspect | recover    backups, directories   → commands
//!   kv-service verify | compact | defragment   a running node's data  → commands
//!   kv-service completions | man               for shells, for man    → here
//! ```
//!
//! Exit status: 0 done, 1 failed, 2 wrong usage. An error is one line on standard error.

mod help;
mod spellings;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, CommandFactory, FromArgMatches, Parser, Subcommand};
use kv_cli::CliError;
use kv_cli::bench::{self, BenchArgs};
use kv_cli::commands::cert::{self, CertCommand};
use kv_cli::commands::client::ClientCommand;
use kv_cli::commands::connection::{Connection, SlowConnection};
use kv_cli::commands::context::CommandContext;
use kv_cli::commands::lock::{self, LockArgs};
use kv_cli::commands::output;
use kv_cli::commands::session::{self, SessionCommand};
use kv_cli::commands::users::{self, AuthArgs, UserArgs};
use kv_cli::migration::export::{self, ExportArgs};
use kv_cli::migration::import::{self, ImportArgs};
use kv_cli::repl;
use kv_cli::stop;
use kv_cli::usage::one_line;
use kv_relay::cli::ControlCommand;
use tokio::runtime::Builder;

use crate::cluster::{self, ClusterArgs};
#[cfg(not(feature = "rocksdb"))]
use crate::commands::no_disk::{self, NeedsDisk};
use crate::commands::{compact, verify};
#[cfg(feature = "rocksdb")]
use crate::commands::{inspect, recover, salvage, snapshot};
use crate::config::NodeConfig;
use crate::engines;
use crate::error::ServiceError;
use crate::file_limit;
use crate::node;
use crate::settings::Settings;
use crate::telemetry;

/// A replicated key-value store with interchangeable consensus engines.
///
/// Without a command, runs one node: kv-service --engine raft
#[derive(Debug, Parser)]
#[command(name = "kv-service", version, args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) settings: Settings,
    /// A TOML file with the same settings, under the same names with underscores; flags and QUORATE_* win over it
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", help_heading = "Node")]
    config: Option<PathBuf>,
    /// Create the data directory for a new cluster, and exit. With --config, --tls-dir or --insecure, a founder needs this once
    #[arg(long, help_heading = "Node")]
    init: bool,
    /// Stop when standard input ends; for the supervisor of this process
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster in the foreground, until Ctrl-C
    Cluster(ClusterArgs),
    #[command(flatten)]
    Client(ClientCommand),
    /// Run a command while holding a lock: lock NAME -- COMMAND
    Lock(LockArgs),
    /// Open, renew and end sessions, which keep ephemeral keys
    #[command(subcommand, arg_required_else_help = false)]
    Session(SessionCommand),
    /// Add and remove users; set their passwords, tokens and roles
    #[command(arg_required_else_help = false)]
    User(UserArgs),
    /// Enable or disable authentication, or show its status
    #[command(arg_required_else_help = false)]
    Auth(AuthArgs),
    /// Read commands from a prompt or a pipe
    Repl(Connection),
    /// Delay, drop and cut the messages between the nodes of a cluster with --relay
    #[command(subcommand, arg_required_else_help = false)]
    Relay(ControlCommand),
    /// Save a backup, check it, or make a new cluster from it
    #[cfg(feature = "rocksdb")]
    #[command(subcommand, arg_required_else_help = false)]
    Snapshot(snapshot::SnapshotCommand),
    /// Not in this build: backups need the feature rocksdb
    #[cfg(not(feature = "rocksdb"))]
    Snapshot(NeedsDisk),
    /// Make a running node read all its data, and report damage; only the first endpoint that responds is checked
    Verify(SlowConnection),
    /// Give up the history before a revision, at all nodes
    Compact(compact::CompactArgs),
    /// Make a running node free its unused disk space; only the first endpoint that responds is defragmented
    Defragment(SlowConnection),
    /// Copy all keys and leases of etcd into an empty cluster, with their revisions; users and roles are not copied
    Import(ImportArgs),
    /// Copy all keys and leases of a cluster into an empty etcd; users and roles are not copied
    Export(ExportArgs),
    /// Measure the throughput and latency of a running cluster
    Bench(BenchArgs),
    /// Print a completion script for a shell: source <(kv-service completions bash)
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
    /// Print the manual page of the program or of a command: kv-service man put | man -l -
    Man {
        /// The command
        command: Vec<String>,
        /// Write the pages of all commands into this directory instead
        #[arg(long, value_name = "DIR", conflicts_with = "command")]
        dir: Option<PathBuf>,
    },
    /// Make or renew the certificates of a cluster, a node or a client
    #[command(subcommand, arg_required_else_help = false)]
    Cert(CertCommand),
    /// Show the contents of a stopped node's data directory
    #[cfg(feature = "rocksdb")]
    Inspect(inspect::InspectArgs),
    /// Not in this build: data directories need the feature rocksdb
    #[cfg(not(feature = "rocksdb"))]
    Inspect(NeedsDisk),
    /// Make a stopped node a cluster of its own, after the majority is lost for good
    #[cfg(feature = "rocksdb")]
    Recover(recover::RecoverArgs),
    /// Not in this build: data directories need the feature rocksdb
    #[cfg(not(feature = "rocksdb"))]
    Recover(NeedsDisk),
    /// Make a backup of what is readable in damaged data directories
    #[cfg(feature = "rocksdb")]
    Salvage(salvage::SalvageArgs),
    /// Not in this build: data directories need the feature rocksdb
    #[cfg(not(feature = "rocksdb"))]
    Salvage(NeedsDisk),
}

/// Runs the program with these command-line arguments, and returns its exit status. The first argument is the program's
/// name. An error is printed on standard error.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_with_commit("", arguments.into_iter().collect())
}

/// Works like [`run`], but `--version` also prints `commit` unless it is empty. The caller passes the commit in, so
/// that a new commit does not recompile this library.
pub fn run_with_commit(commit: &str, arguments: Vec<OsString>) -> ExitCode {
    let outcome = match arguments.split_first() {
        Some((name, rest)) if name == lock::guard::PROGRAM_NAME => {
            block_on(Builder::new_current_thread(), lock::guard::run(rest))
        }
        _ => parse_and_execute(commit, &arguments),
    };
    outcome.unwrap_or_else(|error| {
        let error = crate::restart::if_requested(error, &arguments);
        telemetry::print_last_line(format!("kv-service: {error}"));
        ExitCode::from(error.exit_status())
    })
}

fn parse_and_execute(commit: &str, arguments: &[OsString]) -> Result<ExitCode, ServiceError> {
    let version: &'static str = match commit {
        "" => concat!(env!("CARGO_PKG_VERSION"), ", ", env!("BUILD_DESCRIPTION")),
        commit => format!("{} ({commit}), {}", env!("CARGO_PKG_VERSION"), env!("BUILD_DESCRIPTION")).leak(),
    };
    let mut program = parser().version(version);
    let words = spellings::normalize(&program, arguments);
    if words.get(1).and_then(|word| word.to_str()) == Some(spellings::NODE) {
        // Only `node` reads the variables. The program would reject a malformed variable even if a flag overrides it.
        program = program.mut_args(|flag| flag.env(None::<&'static str>));
    }
    match program.try_get_matches_from(&words) {
        Ok(matches) if words.len() <= 1 && !configures_a_node(&matches) => {
            // There is no other place to report that standard error is closed.
            let _ = std::io::stderr().write_all(help::short_usage().as_bytes());
            Ok(ExitCode::from(2))
        }
        Ok(matches) => execute(&matches),
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            output::line(&error.render().ansi().to_string()).map(|()| ExitCode::SUCCESS).map_err(Into::into)
        }
        Err(error) => Err(ServiceError::Usage(one_line(&error, &parser(), &words))),
    }
}

/// Returns whether a flag or a variable gives a setting without which no node can start.
fn configures_a_node(matches: &ArgMatches) -> bool {
    ["engine", "join", "config"].into_iter().any(|id| matches.contains_id(id))
}

/// Builds the parser. Unlike at the prompt, where the connection is fixed, each command also has the flags of a
/// [`Connection`].
pub fn parser() -> clap::Command {
    let program = Cli::command().mut_subcommands(|command| match ClientCommand::has_subcommand(command.get_name()) {
        true => Connection::augment_args(command),
        false => command,
    });
    let node = clap::Command::new(spellings::NODE)
        .about("Run one node; the word 'node' is optional before its flags")
        .args(program.get_arguments().cloned());
    help::list_engines(input::path::expand_arguments(program.subcommand(node))).override_help(help::overview())
}

fn execute(matches: &ArgMatches) -> Result<ExitCode, ServiceError> {
    // The command `node` has the same flags as the program without a command.
    let matches = matches.subcommand_matches(spellings::NODE).unwrap_or(matches);
    let wrong = |error: clap::Error| ServiceError::Usage(error.to_string());
    let Cli { command, settings, config, init, exit_with_parent } = Cli::from_arg_matches(matches).map_err(wrong)?;
    #[cfg(feature = "rocksdb")]
    match &command {
        // The schedule handles signals itself.
        Some(Command::Snapshot(crate::commands::snapshot::SnapshotCommand::Save { every: Some(_), .. })) => {}
        Some(Command::Snapshot(_) | Command::Inspect(_) | Command::Recover(_) | Command::Salvage(_)) => {
            crate::commands::interruption::clean_up_on_signal()?;
        }
        _ => {}
    }
    match command {
        None => {
            let has_config_file = config.is_some();
            let settings = config.map_or(Ok(settings), |file| Settings::load(&file, matches))?;
            let config = NodeConfig { exit_with_parent, has_config_file, ..NodeConfig::check(settings)? };
            if init {
                return crate::init::run(&config).map(|()| ExitCode::SUCCESS);
            }
            let _output = config.telemetry.start();
            file_limit::raise()?;
            block_on(Builder::new_current_thread(), node::run(config))
        }
        // These two commands need several threads, so that a blocked terminal delays neither the cluster's relay nor
        // the renewal of the prompt's session.
        Some(Command::Cluster(arguments)) => block_on(Builder::new_multi_thread(), cluster::run(arguments)),
        Some(Command::Repl(connection)) => {
            block_on(Builder::new_multi_thread(), repl::run(connection, &engines::catalog()))
        }
        Some(Command::Client(command)) => {
            let flags = matches.subcommand().map_or(matches, |(_, flags)| flags);
            let context = CommandContext::new(Connection::from_arg_matches(flags).map_err(wrong)?)?;
            block_on(Builder::new_current_thread(), run_client(command, &context))
        }
        Some(Command::Lock(arguments)) => return block_on(Builder::new_current_thread(), lock::run(arguments)),
        Some(Command::Session(command)) => block_on(Builder::new_current_thread(), session::run(command)),
        Some(Command::User(arguments)) => block_on(Builder::new_current_thread(), users::user(arguments)),
        Some(Command::Auth(arguments)) => block_on(Builder::new_current_thread(), users::auth(arguments)),
        Some(Command::Relay(command)) => block_on(Builder::new_current_thread(), kv_relay::cli::control(command)),
        #[cfg(feature = "rocksdb")]
        Some(Command::Snapshot(command)) => block_on(Builder::new_current_thread(), snapshot::run(command)),
        #[cfg(feature = "rocksdb")]
        Some(Command::Inspect(arguments)) => inspect::run(&arguments),
        #[cfg(not(feature = "rocksdb"))]
        Some(Command::Snapshot(_)) => no_disk::refuse("snapshot"),
        #[cfg(not(feature = "rocksdb"))]
        Some(Command::Inspect(_)) => no_disk::refuse("inspect"),
        #[cfg(feature = "rocksdb")]
        Some(Command::Recover(arguments)) => recover::run(&arguments),
        #[cfg(not(feature = "rocksdb"))]
        Some(Command::Recover(_)) => no_disk::refuse("recover"),
        #[cfg(feature = "rocksdb")]
        Some(Command::Salvage(arguments)) => salvage::run(&arguments),
        #[cfg(not(feature = "rocksdb"))]
        Some(Command::Salvage(_)) => no_disk::refuse("salvage"),
        Some(Command::Verify(arguments)) => block_on(Builder::new_current_thread(), verify::run(arguments)),
        Some(Command::Compact(arguments)) => block_on(Builder::new_current_thread(), compact::compact(arguments)),
        Some(Command::Defragment(flags)) => block_on(Builder::new_current_thread(), compact::defragment(flags)),
        Some(Command::Import(arguments)) => block_on(Builder::new_current_thread(), import::run(arguments)),
        Some(Command::Export(arguments)) => block_on(Builder::new_current_thread(), export::run(arguments)),
        Some(Command::Bench(arguments)) => {
            let outcome = block_on(Builder::new_current_thread(), bench::run(arguments));
            if outcome.is_ok() && crate::is_development_build() {
                let _ = writeln!(
                    std::io::stderr(),
                    "note: this is a development build; for measurements, build with --release"
                );
            }
            outcome
        }
        Some(Command::Cert(command)) => Ok(cert::run(command)?),
        Some(Command::Completions { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut parser(), "kv-service", &mut script);
            Ok(output::write(&script)?)
        }
        Some(Command::Man { command, dir: None }) => manual_page(&command),
        Some(Command::Man { dir: Some(dir), .. }) => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(parser(), &dir))
            .map_err(ServiceError::io(format!("cannot write the manual pages to {}", dir.display()))),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn block_on<R, E: Into<ServiceError>>(
    builder: Builder,
    task: impl Future<Output = Result<R, E>>,
) -> Result<R, ServiceError> {
    let mut outcome = None;
    let task = Box::pin(async { outcome = Some(task.await) });
    kv_cli::runtime::block_on(builder, task).map_err(ServiceError::io("cannot start the runtime"))?;
    let Some(outcome) = outcome else { unreachable!("the runtime has run the task") };
    outcome.map_err(Into::into)
}

/// Runs a command for a running cluster. Ctrl-C makes `watch` exit successfully, and kills any other command.
async fn run_client(command: ClientCommand, context: &CommandContext) -> Result<(), CliError> {
    let (is_watch, engines) = (matches!(command, ClientCommand::Watch(_)), engines::catalog());
    tokio::select! {
        outcome = command.run(context, &engines) => outcome,
        stopped = stop::requested(), if is_watch => stopped.map(drop),
    }
}

fn manual_page(of: &[String]) -> Result<(), ServiceError> {
    let mut program = parser();
    // Gives each subcommand its full name.
    program.build();
    let command = of.iter().try_fold(&program, |command, word| command.find_subcommand(word)).ok_or_else(|| {
        ServiceError::Usage(format!("there is no command '{}'; see 'kv-service --help'", of.join(" ")))
    })?;
    let mut page = Vec::new();
    let rendered = clap_mangen::Man::new(command.clone()).render(&mut page);
    rendered.map_err(ServiceError::io("cannot write the manual page"))?;
    Ok(output::write(&page)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn the_parser_is_consistent() {
        parser().debug_assert();
    }

    #[test]
    fn verify_has_the_flags_of_a_connection_with_a_long_timeout() {
        let cli = Cli::try_parse_from(["kv-service", "verify", "--endpoints", "h:1"]).unwrap();
        let Some(Command::Verify(SlowConnection { connection })) = cli.command else { panic!("not verify") };
        assert_eq!((connection.endpoints, connection.timeout.as_secs()), (vec!["h:1".to_owned()], 600));
    }

    #[test]
    fn flags_without_a_command_are_those_of_a_node() {
        let line = "kv-service --engine raft --peer 2=h:1 --peer 3=h:1 --no-sync --data-dir=d";
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        assert!(cli.command.is_none());
        let Settings { engine, peers, no_sync, data_dir, .. } = cli.settings;
        assert_eq!((engine.as_deref(), no_sync, data_dir), (Some("raft"), Some(true), Some("d".into())));
        assert_eq!(peers.unwrap(), ["2=h:1", "3=h:1"]);
    }

    #[test]
    fn wrong_usage_is_one_line_with_the_value_and_the_help_to_read() {
        for (line, expected) in [
            ("--engin raft", "--engine"),
            ("stauts", "'status'"),
            ("gte a", "'get'"),
            ("scna", "'scan'"),
            ("mebmer", "'members'"),
            ("--engine raft --id one", "'one' for '--id"),
            ("--snapshot-entries 100k", "write a whole number"),
            ("cert ca --dir=~ada/ca", "only a shell can expand"),
            ("get", "KEY"),
            ("switch paxos", "'switch'; tip: use 'engine switch'; see"),
            ("endpoint status", "'endpoint'; tip: use 'status'; see 'kv-service --help'"),
            ("members list", "tip: use 'members'"),
            ("lease grant 60", "tip: use 'session'"),
            ("defrag", "use 'defragment'"),
            ("alarm", "'etcdctl alarm'"),
            ("cert", "ca, node"),
            ("members promot 4", "'promote'"),
            ("members gte", "'members' has add, promote"),
            ("--engine raft status", "--engine"),
            ("put a", "see 'kv-service put --help'"),
            ("rm", "see 'kv-service del --help'"),
            ("members add four h:1", "see 'kv-service members add --help'"),
            ("cert node --id x", "see 'kv-service cert node --help'"),
        ] {
            let words: Vec<OsString> = ["kv-service"].into_iter().chain(line.split(' ')).map(Into::into).collect();
            let error = parser().try_get_matches_from(&words).expect_err(line);
            let message = one_line(&error, &parser(), &words);
            assert!(message.contains(expected) && message.ends_with(" --help'"), "{line}: {message}");
            assert!(!message.contains('\n'), "{message}");
        }
    }
}
