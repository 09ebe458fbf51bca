//! Tests with valid and invalid flags.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use clap::FromArgMatches;

use super::*;
use crate::cli::Cli;

/// Returns the configuration of a node with these flags, or the error message.
fn check(flags: &str) -> Result<NodeConfig, String> {
    let words = ["kv-service"].into_iter().chain(flags.split_whitespace());
    let matches = <Cli as clap::CommandFactory>::command().try_get_matches_from(words).unwrap();
    NodeConfig::check(Settings::from_arg_matches(&matches).unwrap()).map_err(|error| {
        assert_eq!(error.exit_status(), 2, "{error}");
        assert!(!error.to_string().contains('\n'), "more than one line: {error}");
        error.to_string()
    })
}

#[test]
fn without_other_settings_a_node_listens_on_loopback() {
    let config = check("--engine raft").unwrap();
    assert_eq!((config.node, config.peers.len(), config.join, config.tls_dir), (NodeId(1), 0, None, None));
    assert_eq!(
        (config.listen.to_string(), config.http.to_string()),
        ("127.0.0.1:7001".into(), "127.0.0.1:8001".into())
    );
    assert_eq!((config.data_dir, config.sync), ("./quorate-data".into(), true));
    assert_eq!((config.timing, config.limits), (Timing::default(), KvLimits::default()));
    assert_eq!((config.log_delay, config.replication_streams), (Duration::ZERO, 1));
    let third = check("--engine raft --id 3").unwrap();
    assert_eq!((third.listen.port(), third.http.port()), (7003, 8003));
}

#[test]
fn the_history_lasts_five_minutes_unless_its_flags_are_set() {
    let history = |flags: &str| {
        let config = check(&format!("--engine raft {flags}")).unwrap();
        (config.history_bytes, config.history_age.as_secs(), config.has_history_flag)
    };
    assert_eq!(history(""), (None, 300, false));
    assert_eq!(history("--history-mb 100"), (Some(100 << 20), 300, true));
    assert_eq!(history("--history-age-ms 0"), (None, 0, true));
    assert!(check("--engine raft --history-mb 15").unwrap_err().contains("between 16 and 16384"));
}

#[test]
fn the_same_lists_may_be_given_to_every_node() {
    let config = check("--engine raft --peer 1=127.0.0.1:7001 --peer 2=127.0.0.1:7002").unwrap();
    assert_eq!(config.peers, BTreeMap::from([(NodeId(2), "127.0.0.1:7002".to_owned())]));
    let config = check("--engine raft --id 4 --join http://127.0.0.1:8001/,127.0.0.1:8004 --learner").unwrap();
    assert_eq!(config.join, Some(Join { endpoints: vec!["127.0.0.1:8001".into()], learner: true }));
}

#[test]
fn the_names_of_the_http_address_are_those_that_were_given() {
    let names = check("--engine raft --http localhost:8001 --http-name a.example,b --http-name c").unwrap().http_names;
    assert_eq!(names, ["localhost", "a.example", "b", "c"]);
}

#[test]
fn the_advertised_http_address_follows_the_one_for_peers() {
    for (flags, expected) in [
        ("", "127.0.0.1:8"),
        ("--listen 10.0.0.1:7 --http 0.0.0.0:8 --insecure", "10.0.0.1:8"),
        ("--listen 0.0.0.0:7 --advertise a:70 --tls-dir d", "127.0.0.1:8"),
        ("--listen [::]:7 --http [::]:8 --advertise [fd00::1]:70 --tls-dir d", "https://[fd00::1]:8"),
        ("--listen 0.0.0.0:7 --http 0.0.0.0:8 --peer 1=a:70 --tls-dir d", "https://a:8"),
        ("--http 0.0.0.0:8 --advertise-http b:80 --tls-dir d", "https://b:80"),
        ("--http 0.0.0.0:8 --advertise-http b:80 --tls-dir d --insecure", "b:80"),
    ] {
        assert_eq!(check(&format!("--engine raft {flags}")).unwrap().advertised_http(8), expected, "{flags}");
    }
}

#[test]
fn a_node_with_certificates_joins_other_machines_over_https() {
    let config = check("--tls-dir d --advertise-http a:8 --join a:8,10.0.0.1:8,http://10.0.0.2:8,127.0.0.1:8").unwrap();
    assert_eq!(config.join.unwrap().endpoints, ["https://10.0.0.1:8", "10.0.0.2:8", "127.0.0.1:8"]);
}

#[cfg(target_os = "linux")]
#[test]
fn the_zone_of_an_ipv6_address_may_be_an_interface_name() {
    let flags = "--engine raft --insecure --listen [fe80::1%Z]:7001 --http [fe80::1%Z]:8001 --etcd [fe80::1%Z]:2379 \
                 --advertise [fe80::1%Z]:7001 --peer 1=[fe80::1%Z]:7001,2=[fe80::2%Z]:7002";
    let named = check(&flags.replace('Z', "lo")).unwrap();
    assert_eq!(named.listen.to_string(), "[fe80::1%1]:7001");
    assert_eq!(named, check(&flags.replace('Z', "1")).unwrap());
    assert!(check(&flags.replace('Z', "missing0")).unwrap_err().contains("no such interface"));
}

#[test]
fn each_engine_has_its_read_modes() {
    for (engine, word, mode) in [
        ("raft", "index", ReadMode::Index),
        ("raft", "lease", ReadMode::Lease),
        ("raft", "log", ReadMode::Log),
        ("raft", "quorum", ReadMode::Quorum),
        ("paxos", "quorum", ReadMode::Quorum),
        ("quepaxa", "index", ReadMode::Index),
        ("quepaxa", "quorum", ReadMode::Quorum),
        ("raft", "Lease", ReadMode::Lease),
    ] {
        let config = check(&format!("--engine {engine} --reads {word}")).unwrap();
        assert_eq!((config.reads, config.timing.lease.is_some()), (mode, mode == ReadMode::Lease));
    }
}

#[test]
fn quepaxa_has_no_leases_and_no_flexible_quorums() {
    let error = check("--engine quepaxa --reads lease").unwrap_err();
    assert!(error.contains("--reads lease is not supported by --engine quepaxa"), "{error}");
    let error = check("--engine quepaxa --write-quorum 2").unwrap_err();
    assert!(error.contains("engine quepaxa supports only majorities"), "{error}");
    for engine in ["raft", "paxos"] {
        assert!(check(&format!("--engine {engine} --write-quorum 1")).is_ok());
    }
}

#[test]
fn values_within_their_bounds_are_accepted() {
    let config =
        check("--engine raft --log-delay-ms 20 --replication-streams 16 --log-level warn,replica=debug").unwrap();
    assert_eq!((config.log_delay, config.replication_streams), (Duration::from_millis(20), 16));
    assert!(check("--engine raft --listen 10.1.2.3:7001 --tls-dir tls").is_ok());
}

#[test]
fn an_error_names_the_wrong_value_and_the_remedy() {
    assert!(check("").unwrap_err().contains("add --engine with one of: raft, paxos, quepaxa"));
    assert!(check("--engine zab").unwrap_err().contains("'zab'; use --engine with one of: raft, paxos, quepaxa"));
    for (flags, expected) in [
        ("--id 0", "--id is 0; it must be at least 1"),
        ("--id 5000", "node 5000 has no default port"),
        ("--peer=", "no '='"),
        ("--peer 2", "no '='"),
        ("--peer two=h:1", "not a number"),
        ("--peer 0=h:1", "ids begin at 1"),
        ("--peer 2=127.0.0.1", "no port"),
        ("--peer 2=:7002", "no host"),
        ("--peer 2=h:0", "between 1 and 65535"),
        ("--peer 2=h:70000", "between 1 and 65535"),
        ("--peer 2=h:1 --peer 2=h:2", "node 2 is named twice"),
        ("--peer 2=h:1 --peer 3=h:1", "nodes 2 and 3 both have the address h:1"),
        ("--peer 2=127.0.0.1:7001", "nodes 1 and 2 both have the address 127.0.0.1:7001"),
        ("--peer 1=127.0.0.1:7009", "correct --peer, --listen or --id"),
        ("--join 127.0.0.1:8002 --peer 2=h:1", "leave out one of the two"),
        ("--learner", "add --join HOST:PORT"),
        ("--join 127.0.0.1", "host:port"),
        ("--join https://127.0.0.1:8002", "host:port"),
        ("--join 127.0.0.1:8001", "name another member"),
        ("--listen 10.1.2.3:7001", "--tls-dir"),
        ("--listen 0.0.0.0:7001", "peers cannot dial"),
        ("--listen 0.0.0.0:7001 --advertise a:1", "--insecure"),
        ("--http 0.0.0.0:8001", "--tls-dir"),
        ("--http [::]:8001", "--insecure"),
        ("--advertise 0.0.0.0:7001", "not reachable"),
        ("--advertise-http a", "host:port"),
        ("--advertise a:1 --peer 1=127.0.0.1:9", "correct --peer, --advertise or --id"),
        ("--advertise a:1 --peer 2=a:1", "nodes 1 and 2 both"),
        ("--listen 127.0.0.1", "'127.0.0.1' is not an address for --listen"),
        ("--listen 127.0.0.1:seven", "HOST:PORT"),
        ("--listen 127.0.0.1:70000", "HOST:PORT"),
        ("--listen 127.0.0.1:9000 --http 127.0.0.1:9000", "give each a port of its own"),
        ("--reads dirty", "index, lease, log, quorum or local"),
        ("--reads local", "--reads local needs --engine-option local-reads-hold-ms"),
        ("--engine-option local-reads-hold-ms=95", "needs the option local-reads-clock-skew-ms"),
        ("--reads lease --clock-drift-ppm 250001", "--clock-drift-ppm is 250001"),
        ("--log-level inof", "'inof'"),
        ("--log-level replica=verbose", "info,replica=debug"),
        ("--log-level=", "--log-level"),
        ("--log-delay-ms 10001", "between 0 and 10000"),
        ("--replication-streams 0", "between 1 and 16"),
        ("--replication-streams 17", "between 1 and 16"),
        ("--election-timeout-ms 0", "--election-timeout-ms is 0"),
        ("--heartbeat-interval-ms 0", "--heartbeat-interval-ms is 0"),
        ("--heartbeat-interval-ms 300", "at most half of --election-timeout-ms, which is 500"),
        ("--request-timeout-ms 0", "--request-timeout-ms is 0"),
        ("--key-bytes-max 0", "--key-bytes-max is 0"),
        ("--value-bytes-max 18446744073709551615", "--value-bytes-max is 18446744073709551615"),
    ] {
        let error = check(&format!("--engine raft {flags}")).expect_err(flags);
        assert!(error.contains(expected), "{flags}: {error}");
    }
}

#[test]
fn the_etcd_port_is_optional_and_has_the_rules_of_the_http_port() {
    let url = |flags: &str| {
        check(&format!("--engine raft {flags}")).map(|config| config.etcd.map(|bound| config.advertised_etcd(bound)))
    };
    assert_eq!(url(""), Ok(None));
    for (flags, expected) in [
        ("--etcd 127.0.0.1:2379", "http://127.0.0.1:2379"),
        ("--etcd 0.0.0.0:2379 --tls-dir d --advertise a.example:7001", "https://a.example:2379"),
        ("--etcd 0.0.0.0:2379 --insecure --advertise-etcd b.example:9", "http://b.example:9"),
    ] {
        assert_eq!(url(flags).unwrap().unwrap(), expected);
    }
    for (flags, expected) in [
        ("--etcd 0.0.0.0:2379", "there is no --tls-dir"),
        ("--etcd 127.0.0.1:8001", "--etcd and --http"),
        ("--etcd 2379", "not an address for --etcd"),
        ("--advertise-etcd a:1", "needs --etcd"),
    ] {
        assert!(url(flags).unwrap_err().contains(expected), "{flags}");
    }
}
