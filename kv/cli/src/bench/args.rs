//! The flags of `kv-service bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kv_client::TlsFiles;
use kv_client::protocol::Consistency;

use super::etcd::EtcdSettings;
use super::foreign::ForeignSystem;
use super::keys::Distribution;
use super::pacing::{Arrivals, Measured};
use super::workload::{Mix, Sizes, Ycsb};
use crate::commands::connection::Connection;
use crate::commands::flags::{DAY, Freshness, MILLISECOND, SECOND, millis, seconds, time};
use crate::error::CliError;
use crate::grpc_tls::connector;

/// The maximum rate, in operations per second.
const RATE_MAX: f64 = 10_000_000.0;
/// The maximum number of operations in flight in an open loop, unless --in-flight-max says otherwise.
const IN_FLIGHT: u32 = 1024;
/// The maximum number of operations in flight in either loop.
const IN_FLIGHT_MAX: u32 = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TargetApi {
    /// The protocol of the Rust client, which applies each write exactly once
    Native,
    /// One operation at a time per connection
    Http,
    /// etcd's v3 API over gRPC, also of etcd itself; --endpoints are the addresses of that API
    Etcd,
    /// The protocol of a [`ForeignSystem`]
    #[value(skip)]
    Foreign,
}

#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// The protocol of the load [default: native, or http if the addresses of the members are unreachable]
    #[arg(long, value_enum, ignore_case = true)]
    pub(super) protocol: Option<TargetApi>,
    /// The number of clients, each with its own connection; in an open loop they take the operations in turn
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) clients: u32,
    /// Closed loop: operations in flight per client [default: 1]
    #[arg(long, value_name = "OPERATIONS", conflicts_with = "rate", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    window: Option<u32>,
    /// Open loop: total operations per second; latency is measured from each operation's intended start
    #[arg(long, value_name = "PER_SECOND", allow_hyphen_values = true, value_parser = rate)]
    pub(super) rate: Option<f64>,
    /// Open loop: the distribution of the intended starts
    #[arg(long, value_enum, ignore_case = true, requires = "rate", default_value = "even")]
    pub(super) arrivals: Arrivals,
    /// Open loop: the maximum number of operations in flight; others start late, and the delay counts as latency [default: 1024]
    #[arg(long, value_name = "OPERATIONS", requires = "rate", value_parser = clap::value_parser!(u32).range(1..=i64::from(IN_FLIGHT_MAX)))]
    in_flight_max: Option<u32>,
    /// Let the clients or watchers share this many connections [default: each has its own]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) connections: Option<u32>,
    /// Spread the requests over all endpoints, or with the native protocol over all voters, instead of sending them only to the leader
    #[arg(long)]
    pub(super) spread: bool,
    /// Send all requests to the node at the first endpoint, even if another node leads
    #[arg(long, conflicts_with = "spread")]
    pub(super) pin: bool,
    /// With --protocol etcd: measure the events that this many watchers get from one writer, on one key
    #[arg(
        long,
        value_name = "NUMBER",
        conflicts_with_all = ["clients", "window", "rate", "reads", "workload", "count", "history", "check"],
        value_parser = clap::value_parser!(u32).range(1..=i64::from(IN_FLIGHT_MAX))
    )]
    pub(super) watchers: Option<u32>,
    /// The number of different keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// The text before each key's number; give each generator on a cluster its own
    #[arg(long, value_name = "TEXT", default_value = "bench-", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) key_prefix: String,
    /// Leave the keys in the cluster instead of removing them at the end
    #[arg(long)]
    pub(super) keep_keys: bool,
    /// How keys are chosen: uniform, zipfian[:theta], sequential, hot[:percent:percent] or latest [default: uniform, or the workload's]
    #[arg(long)]
    distribution: Option<Distribution>,
    /// The size of a value: 256, 64..1024 or zipfian:64..4096
    #[arg(long, value_name = "BYTES", default_value = "256", allow_hyphen_values = true)]
    pub(super) value_bytes: Sizes,
    /// The percentage of gets; the other operations are puts [default: 0]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: Option<u8>,
    /// Use the operations and key distribution of a YCSB workload
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "reads")]
    workload: Option<Ycsb>,
    /// How fresh a read must be
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    consistency: Freshness,
    /// The ramp-up to the full load, in seconds or with a unit: the rate rises, or clients start one after another
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = seconds(0..=3600))]
    pub(super) ramp_up: Duration,
    /// The time at full load before the measurement begins, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = seconds(0..=3600))]
    pub(super) warmup: Duration,
    /// The duration of the measurement, in seconds or with a unit [default: 10]
    #[arg(long, value_name = "TIME", value_parser = time(SECOND, MILLISECOND..=DAY))]
    duration: Option<Duration>,
    /// Measure this many operations instead of a fixed duration
    #[arg(long, value_name = "OPERATIONS", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    count: Option<u64>,
    /// The seed of the order of keys and operations
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub(super) seed: u64,
    /// Print a line of progress each second, also without a terminal
    #[arg(long)]
    pub(super) progress: bool,
    /// Write a histogram per second and kind of operation to this file (HdrHistogram log, microseconds)
    #[arg(long, value_name = "FILE")]
    pub(super) hdr: Option<PathBuf>,
    /// Record all operations on some of the keys in this file, for 'simulator check'
    #[arg(long, value_name = "FILE")]
    pub(super) history: Option<PathBuf>,
    /// The number of keys that are recorded
    #[arg(long, value_name = "KEYS", requires = "history", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) history_keys: u32,
    /// Check every response against the acknowledged puts; no other program may write the keys
    #[arg(long)]
    pub(super) check: bool,
    /// With --json: also report the operations and their latency at this interval, in milliseconds or with a unit
    #[arg(long = "timeline-ms", value_name = "TIME", value_parser = millis(1..=3_600_000))]
    pub(super) timeline: Option<Duration>,
    /// With --json: also report the whole histogram of each kind of operation
    #[arg(long)]
    pub(super) histograms: bool,
    /// Wait for a line of input before the load, and print the phases; for the program that started this process
    #[arg(long, hide = true, conflicts_with = "count")]
    pub(super) supervised: bool,
    #[arg(skip)]
    pub(super) foreign: Option<&'static dyn ForeignSystem>,
}

impl BenchArgs {
    /// Rejects combinations of flags that the parser cannot check.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let (is_native, is_etcd) = (self.protocol() == TargetApi::Native, self.protocol() == TargetApi::Etcd);
        let has_credentials = is_etcd && self.connection.credentials.read()?.is_some();
        let has_https = self.connection.endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
        let contradictions = [
            (
                (self.history.is_some() || self.check) && self.consistency() == Consistency::Stale,
                "stale reads are not linearizable, so there is nothing to check; leave out --history and --check, or \
                 --consistency stale",
            ),
            (
                is_native && self.mix().scans > 0 && self.consistency() != Consistency::Linearizable,
                "scans of the native protocol are linearizable; leave out --consistency, or add --protocol http",
            ),
            (
                is_etcd && self.consistency() == Consistency::Lease,
                "etcd's API has no reads under a lease; leave out --consistency, and start the nodes with --reads lease",
            ),
            (
                is_etcd && has_https && self.connection.tls_files().is_none(),
                "an https:// endpoint of etcd's API needs a certificate authority; add --tls-dir DIR, with ca.pem",
            ),
            (is_etcd && has_credentials, "--protocol etcd supports no users; leave out --user and --token"),
            (
                self.foreign.is_some() && (self.mix().scans > 0 || self.mix().rmws > 0),
                "this system's load has no scans and no conditional writes; choose another --workload",
            ),
            (self.watchers.is_some() && !is_etcd, "--watchers needs etcd's API; add --protocol etcd"),
            (self.watchers.is_some() && self.value_bytes.max == 0, "--watchers needs values; raise --value-bytes"),
            (
                self.in_flight() > IN_FLIGHT_MAX as usize,
                "--clients times --window is more than 65536 operations in flight; lower one of them",
            ),
        ];
        match contradictions.iter().find(|(found, _)| *found) {
            Some((_, message)) => Err(CliError::Usage(format!("{message}; see 'kv-service bench --help'"))),
            None => Ok(()),
        }
    }

    pub(super) fn window(&self) -> u32 {
        self.window.unwrap_or(1)
    }

    /// Returns the maximum number of operations in flight.
    pub(super) fn in_flight(&self) -> usize {
        match (self.watchers, self.rate) {
            (Some(watchers), _) => watchers as usize,
            (None, Some(_)) => self.in_flight_max.unwrap_or(IN_FLIGHT) as usize,
            (None, None) => (self.clients * self.window()) as usize,
        }
    }

    /// Returns the number of connections that are opened before the load. In an open loop, an HTTP client opens further
    /// connections while its others are busy, unless `--connections` limits them.
    pub(super) fn connections(&self) -> usize {
        let is_closed_http = self.protocol() == TargetApi::Http && self.rate.is_none();
        let own = if is_closed_http || self.watchers.is_some() { self.in_flight() } else { self.clients as usize };
        self.connections.map_or(own, |given| given as usize).max(self.targets()).min(self.in_flight())
    }

    pub(super) fn protocol(&self) -> TargetApi {
        self.protocol.unwrap_or(TargetApi::Native)
    }

    /// Returns the number of endpoints that receive the load.
    pub(super) fn targets(&self) -> usize {
        if self.spread { self.connection.endpoints.len() } else { 1 }
    }

    pub(super) fn keys(&self) -> u64 {
        if self.watchers.is_some() { 1 } else { self.keys.into() }
    }

    pub(super) fn etcd_settings(&self) -> Result<EtcdSettings, CliError> {
        let connect = |TlsFiles { ca, cert, key }| connector(&ca, cert.exists().then_some((&cert, &key)));
        Ok(EtcdSettings {
            tls: self.connection.tls_files().map(connect).transpose()?,
            timeout: self.connection.timeout,
            serializable: self.consistency() == Consistency::Stale,
            value_bytes: self.value_bytes.max.into(),
        })
    }

    pub(super) fn mix(&self) -> Mix {
        self.workload.map_or_else(|| Mix::of_gets(self.reads.unwrap_or(0)), Ycsb::mix)
    }

    pub(super) fn distribution(&self) -> Distribution {
        let default = self.workload.map_or(Distribution::Uniform, Ycsb::distribution);
        self.distribution.unwrap_or(default)
    }

    pub(super) fn consistency(&self) -> Consistency {
        self.consistency.into()
    }

    pub(super) fn measured(&self) -> Measured {
        match self.count {
            Some(count) => Measured::Count(count),
            None => Measured::For(self.duration.unwrap_or(Duration::from_secs(10))),
        }
    }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate: &f64| *rate > 0.0 && *rate <= RATE_MAX);
    rate.ok_or_else(|| format!("'{text}' is not a rate; give operations per second, above 0, up to {RATE_MAX}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: BenchArgs,
    }

    fn parse(line: &str) -> Result<BenchArgs, String> {
        let words = ["bench"].into_iter().chain(line.split_whitespace());
        let Line { arguments } = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        arguments.check().inspect_err(|error| assert_eq!(error.exit_status(), 2)).map_err(|error| error.to_string())?;
        Ok(arguments)
    }

    #[test]
    fn each_client_has_its_own_connection_unless_a_flag_says_otherwise() {
        for (line, in_flight, connections) in [
            ("", 64, 64),
            ("--clients 4 --window 3", 12, 4),
            ("--clients 256 --connections 1", 256, 1),
            ("--rate 100", 1024, 64),
            ("--rate 100 --clients 1", 1024, 1),
            ("--protocol http", 64, 64),
            ("--protocol http --clients 4 --window 3", 12, 12),
            ("--protocol http --clients 4 --connections 2", 4, 2),
            ("--protocol http --rate 100 --in-flight-max 7", 7, 7),
            ("--protocol http --rate 100", 1024, 64),
            ("--protocol etcd", 64, 64),
            ("--protocol etcd --connections 1 --spread --endpoints a:1,b:1,c:1", 64, 3),
            ("--protocol etcd --watchers 1000", 1000, 1000),
        ] {
            let arguments = parse(line).unwrap();
            assert_eq!((arguments.in_flight(), arguments.connections()), (in_flight, connections), "{line}");
        }
    }

    #[test]
    fn durations_take_units_and_plain_numbers() {
        let arguments = parse("--duration 2m --warmup 0.5 --ramp-up 250ms --timeline-ms 1s --timeout-ms 300").unwrap();
        assert_eq!((arguments.duration, arguments.timeline), (Some(120 * SECOND), Some(SECOND)));
        let times = [arguments.warmup, arguments.ramp_up, arguments.connection.timeout];
        assert_eq!(times, [500, 250, 300].map(Duration::from_millis));
    }

    #[test]
    fn named_values_ignore_case() {
        let arguments = parse("--workload A --protocol HTTP --distribution Latest --consistency Stale").unwrap();
        assert_eq!((arguments.workload, arguments.protocol()), (Some(Ycsb::A), TargetApi::Http));
        assert_eq!((arguments.distribution(), arguments.consistency()), (Distribution::Latest, Consistency::Stale));
    }

    #[test]
    fn a_workload_sets_the_distribution_unless_a_flag_does() {
        assert_eq!(parse("").unwrap().distribution(), Distribution::Uniform);
        assert_eq!(parse("--workload d").unwrap().distribution(), Distribution::Latest);
        assert_eq!(parse("--workload a --distribution hot").unwrap().distribution(), Distribution::Hot(20, 80));
    }

    #[test]
    fn contradictions_and_bad_values_are_refused_with_the_flag_or_the_remedy() {
        for (line, expected) in [
            ("--rate 0", "--rate"),
            ("--rate fast", "operations per second"),
            ("--rate -5", "'-5'"),
            ("--rate NaN", "not a rate"),
            ("--rate 100 --window 2", "--window"),
            ("--arrivals poisson", "--rate"),
            ("--in-flight-max 5", "--rate"),
            ("--duration 5 --count 5", "--count"),
            ("--count 0", "--count"),
            ("--protocol etcd --endpoints https://a:1", "--tls-dir"),
            ("--distribution normal", "zipfian"),
            ("--value-bytes 9..3", "64..1024"),
            ("--workload g", "--workload"),
            ("--workload a --reads 5", "--reads"),
            ("--reads 101", "--reads"),
            ("--history-keys 4", "--history"),
            ("--history h --consistency stale", "not linearizable"),
            ("--check --consistency stale", "not linearizable"),
            ("--duration 0", "seconds"),
            ("--watchers 5", "--protocol etcd"),
            ("--protocol etcd --watchers 5 --rate 5", "--rate"),
            ("--protocol etcd --consistency lease", "--reads lease"),
            ("--protocol etcd --token secret", "no users"),
            ("--workload e --consistency stale", "scans"),
            ("--clients 10000 --window 100", "65536"),
        ] {
            let message = parse(line).expect_err(line);
            assert!(message.contains(expected), "{line}: {message}");
        }
    }
}
