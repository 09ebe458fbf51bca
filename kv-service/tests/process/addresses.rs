//! Nodes on several machines: names, wildcard listeners, published ports, and addresses that change.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kv_client::protocol::MembersReply;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::cli::{Ended, program, run};
use crate::harness::poll_every;
use crate::namespaces::Network;

/// The machine that runs commands and relays. Nodes 1 to 3 have one each.
const CLIENT: u64 = 4;
const POLL: Duration = Duration::from_millis(200);
const WILDCARD: &str = "--listen 0.0.0.0:7000 --http 0.0.0.0:8000";
const NAMED_PEERS: &str = "--peer 1=node1.example:7000,2=node2.example:7000,3=node3.example:7000";

struct Machines {
    engine: &'static str,
    network: Network,
    directory: TempDir,
    /// By the names of their logs. Each leads a process group.
    processes: BTreeMap<String, Child>,
}

impl Machines {
    fn new(engine: &'static str) -> Machines {
        let network = Network::new(CLIENT);
        let machines = Machines { engine, network, directory: TempDir::new().unwrap(), processes: BTreeMap::new() };
        run(&mut machines.command(CLIENT, "cert cluster --dir certs 1=node1.example 2=node2.example 3=node3.example"))
            .ok();
        machines
    }

    fn command(&self, machine: u64, line: &str) -> Command {
        let directory = self.directory.path();
        self.network.enter(machine, program(directory).current_dir(directory).args(line.split_whitespace()))
    }

    fn spawn(&mut self, name: String, command: &mut Command) {
        let log = File::create(self.directory.path().join(&name)).unwrap();
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).process_group(0).spawn().unwrap();
        assert!(self.processes.insert(name, child).is_none());
    }

    fn start(&mut self, id: u64, flags: &str) {
        self.start_without_certificates(id, &format!("--tls-dir certs/node-{id} {flags}"));
    }

    fn start_without_certificates(&mut self, id: u64, flags: &str) {
        if !flags.contains("--join") && !self.directory.path().join(format!("data{id}")).exists() {
            run(&mut self.command(id, &format!("--engine {} --id {id} --data-dir data{id} --init", self.engine))).ok();
        }
        let line = format!("--engine {} --id {id} --data-dir data{id} --exit-with-parent {flags}", self.engine);
        self.spawn(format!("node{id}"), &mut self.command(id, &line));
    }

    fn kill_all(&mut self) {
        for mut child in std::mem::take(&mut self.processes).into_values() {
            kill_process_group(Pid::from_child(&child), Signal::KILL).unwrap();
            child.wait().unwrap();
        }
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    /// Gives each node's machine the address `10.77.0.host`, and lets its name follow.
    fn renumber(&self, hosts: [u64; 3]) {
        let mut names = Vec::new();
        for (id, host) in (1..).zip(hosts) {
            self.network.ip(id, "-4 address flush dev eth0");
            self.network.ip(id, &format!("address add 10.77.0.{host}/24 dev eth0"));
            names.push(format!("10.77.0.{host} node{id}.example"));
        }
        (1..=CLIENT).for_each(|machine| self.network.ip(machine, "neighbour flush all"));
        self.network.set_hosts(&names.join("\n"));
    }

    /// Runs a command as the admin.
    fn kv(&self, endpoint: &str, line: &str) -> Ended {
        run(&mut self.command(CLIENT, &format!("{line} --endpoints {endpoint} --tls-dir certs/admin")))
    }

    /// Repeats a command until the cluster serves it.
    async fn served(&self, endpoint: &str, line: &str) -> String {
        poll_every(POLL, line, async || {
            let ended = self.kv(endpoint, line);
            print!("{}", ended.stderr);
            (ended.status == Some(0)).then_some(ended.stdout)
        })
        .await
    }

    /// A linearizable read at each node shows that it reaches the leader.
    async fn assert_all_read(&self, value: &str) {
        for id in 1..=3 {
            assert_eq!(self.served(&format!("node{id}.example:8000"), "get k").await.trim(), value);
        }
    }

    /// Waits until the members are voters with these addresses, and the node is connected to them.
    async fn wait_for_voters(&self, endpoint: &str, addresses: &[String]) -> MembersReply {
        poll_every(POLL, &format!("the voters are at {addresses:?}"), async || {
            let reply: MembersReply = serde_json::from_str(&self.served(endpoint, "members --json").await).unwrap();
            let voters = reply.members.iter().filter(|member| member.voter && member.http.is_some());
            (voters.map(|member| &member.address).eq(addresses) && !reply.changing).then_some(reply)
        })
        .await
    }

    /// `bench` dials the members' listed addresses with the Rust client, and fails if it cannot write its keys.
    fn assert_rust_client_writes(&self, machine: u64, flags: &str) {
        run(&mut self.command(machine, &format!("bench --keys 5 --duration 1 --warmup 0 --rate 20 --reads 50 {flags}"))).ok();
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.processes.keys().for_each(|name| eprintln!("{name}:\n{}", self.log(name)));
        }
        self.kill_all();
    }
}

async fn nodes_listen_everywhere_and_follow_their_names_to_new_addresses(engine: &'static str) {
    let mut machines = Machines::new(engine);
    (1..=3).for_each(|id| machines.start(id, &format!("{WILDCARD} {NAMED_PEERS}")));
    let names = [1, 2, 3].map(|id| format!("node{id}.example:7000"));
    let reply = machines.wait_for_voters("node1.example:8000", &names).await;
    assert_eq!(reply.members[1].http.as_deref(), Some("https://node2.example:8000"));
    machines.served("node1.example:8000", "put k before").await;
    machines.kv("http://node1.example:8000", "put k plain").fails(1, &["requires HTTPS", "--tls-dir"]);
    // No node restarts.
    machines.renumber([11, 12, 13]);
    machines.assert_all_read("before").await;
    // A follower gets the members' progress from the leader, over HTTPS.
    let other = if engine == "raft" { "paxos" } else { "raft" };
    for id in 1..=3 {
        machines.served(&format!("node{id}.example:8000"), &format!("engine switch {other} --dry-run")).await;
    }
}

async fn a_whole_cluster_comes_back_at_other_addresses(engine: &'static str) {
    let mut machines = Machines::new(engine);
    let address = |host: u64| format!("10.77.0.{host}:7000");
    (1..=2).for_each(|id| machines.start(id, &format!("{WILDCARD} --peer 1={},2={}", address(1), address(2))));
    // Node 3 is no founder.
    machines.start(3, &format!("{WILDCARD} --advertise {} --join node1.example:8000", address(3)));
    for id in 1..=3 {
        machines.wait_for_voters(&format!("node{id}.example:8000"), &[1, 2, 3].map(address)).await;
    }
    machines.served("node3.example:8000", "put k kept").await;
    // The second time, each node gets the address that another one had.
    for hosts in [[11, 12, 13], [12, 13, 11]] {
        machines.kill_all();
        machines.renumber(hosts);
        let [one, two, three] = hosts.map(address);
        (1..=3).for_each(|id| machines.start(id, &format!("{WILDCARD} --peer 1={one},2={two},3={three}")));
        machines.wait_for_voters("node1.example:8000", &[one, two, three]).await;
        machines.assert_all_read("kept").await;
    }
}

async fn nodes_and_clients_meet_through_published_ports(engine: &'static str) {
    let mut machines = Machines::new(engine);
    let published = [1, 2, 3].map(|id| format!("node4.example:1700{id}"));
    for (id, address) in (1..).zip(&published) {
        // Like a container, a node reaches only the machine that publishes the ports.
        machines.network.ip(id, "route delete 10.77.0.0/24");
        machines.network.ip(id, "route add 10.77.0.4 dev eth0");
        for (protocol, outer, inner) in
            [("UDP4", 17_000 + id, 7000), ("TCP4", 17_000 + id, 7000), ("TCP4", 18_000 + id, 8000)]
        {
            let mut relay = machines.network.command(CLIENT, "socat");
            relay.args([
                format!("{protocol}-LISTEN:{outer},fork,reuseaddr"),
                format!("{protocol}:10.77.0.{id}:{inner}"),
            ]);
            machines.spawn(format!("relay-{protocol}-{outer}"), &mut relay);
        }
        let others = match id {
            3 => "--join node4.example:18001".to_owned(),
            _ => format!("--peer 1={},2={}", published[0], published[1]),
        };
        machines
            .start(id, &format!("{WILDCARD} --advertise {address} --advertise-http node4.example:1800{id} {others}"));
    }
    let reply = machines.wait_for_voters("node4.example:18003", &published).await;
    assert_eq!(reply.members[0].http.as_deref(), Some("https://node4.example:18001"));
    machines.served("node4.example:18002", "transfer 3").await;
    machines.assert_rust_client_writes(1, "--endpoints node4.example:18002 --tls-dir certs/admin");
}

async fn peers_and_both_clients_try_every_address_of_a_name() {
    let mut machines = Machines::new("raft");
    // Only the last address of each name leads to the node. The resolver puts loopback first.
    let lines = [1, 2].map(|id| {
        ["::1", "127.0.0.1", "10.77.0.3", &format!("10.77.0.{id}")].map(|ip| format!("{ip} node{id}.example"))
    });
    machines.network.set_hosts(&lines.concat().join("\n"));
    let peers = "--peer 1=node1.example:7001,2=node2.example:7002";
    machines.start(1, &format!("--listen 0.0.0.0:7001 --http 0.0.0.0:8000 {peers}"));
    machines.start(2, &format!("--listen [::]:7002 --http [::]:8000 {peers}"));
    machines.served("node2.example:8000", "put k v").await;
    machines.assert_rust_client_writes(CLIENT, "--endpoints node1.example:8000 --tls-dir certs/admin");
}

async fn a_small_mtu_causes_one_warning_with_the_address_and_the_error() {
    let mut machines = Machines::new("paxos");
    for id in 1..=2 {
        machines.network.ip(id, "link set eth0 mtu 1220");
        machines.start(id, &format!("{WILDCARD} --peer 1=node1.example:7000,2=node2.example:7000"));
    }
    poll_every(POLL, "the warning", async || machines.log("node1").find("peer unreachable")).await;
    (1..=2).for_each(|id| machines.network.ip(id, "link set eth0 mtu 1280"));
    machines.served("node1.example:8000", "put k v").await;
    let log = machines.log("node1");
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("peer unreachable")).collect();
    assert_eq!(warnings.len(), 1);
    assert!(["node2.example:7000", "timed out", "1,280 bytes"].iter().all(|part| warnings[0].contains(part)));
}

async fn other_machines_are_served_without_certificates_only_if_insecure() {
    let mut machines = Machines::new("paxos");
    let flags = format!("{WILDCARD} --peer 1=node1.example:7000,2=node2.example:7000");
    run(&mut machines.command(1, &format!("--engine paxos {flags}"))).fails(2, &["--tls-dir", "--insecure"]);
    (1..=2).for_each(|id| machines.start_without_certificates(id, &format!("{flags} --insecure")));
    machines.served("http://node2.example:8000", "put k v").await;
    assert!(machines.log("node1").contains("can act as a peer"));
    run(&mut machines.command(CLIENT, "cert insecure --dir open")).ok();
    machines.assert_rust_client_writes(CLIENT, "--endpoints node1.example:8000 --tls-dir open");
}

async fn curl_verifies_the_nodes_and_follows_a_redirect_over_https() {
    let mut machines = Machines::new("raft");
    // The leader would serve plain HTTP as well.
    machines.start(1, &format!("{WILDCARD} --advertise node1.example:7000 --insecure"));
    machines.start(2, &format!("{WILDCARD} --advertise node2.example:7000 --join node1.example:8000 --learner"));
    machines.served("node2.example:8000", "put k v").await;
    let curl = |machine, arguments: &str| {
        let mut curl = machines.network.command(machine, "curl");
        curl.current_dir(machines.directory.path().join("certs/admin"));
        run(curl.args(["-fsSL", "--noproxy", "*", "--cacert", "ca.pem"]).args(arguments.split(' ')))
    };
    curl(2, "https://127.0.0.1:8000/health/live").ok();
    assert!(curl(2, "http://127.0.0.1:8000/health/live").stderr.contains("400"), "a local client may be a relay");
    let get = "--cert client.pem --key client.key -w ,%{url_effective} https://node2.example:8000/v1/kv/k?redirect=1";
    assert_eq!(curl(CLIENT, get).ok(), "v,https://node1.example:8000/v1/kv/k?redirect=1");
}

with_prerequisites!(
    needs_namespaces,
    each_engine: [a_whole_cluster_comes_back_at_other_addresses],
    raft: [nodes_listen_everywhere_and_follow_their_names_to_new_addresses],
    once: [
        a_small_mtu_causes_one_warning_with_the_address_and_the_error,
        other_machines_are_served_without_certificates_only_if_insecure,
    ],
);
with_prerequisites!(needs_namespaces_and_socat, paxos: [nodes_and_clients_meet_through_published_ports]);
with_prerequisites!(needs_namespaces_and_ipv6, once: [peers_and_both_clients_try_every_address_of_a_name]);
with_prerequisites!(needs_namespaces_and_curl, once: [curl_verifies_the_nodes_and_follows_a_redirect_over_https]);
