#!/usr/bin/env bash
# omnipaxos 0.2.4. Links keep their order, and one message is lost.
# Expected: all nodes decide the same sequence.
# Behaviour: a follower repeats its promise, and the leader begins a new session with an AcceptSync. It still adds the next
# entry to a queued AcceptDecide of the old session. The follower misses that entry without a gap in the sequence numbers,
# and decides the following one in its place.
set -euo pipefail

seen='node 1: [Decided(Value(1)), Decided(Value(2)), Decided(Value(3))]
node 2: [Decided(Value(1)), Decided(Value(3))]
node 3: [Decided(Value(1)), Decided(Value(2)), Decided(Value(3))]'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
mkdir src
cat > Cargo.toml <<'END'
[package]
name = "finding"
edition = "2021"

[profile.dev]
debug = false

[dependencies]
omnipaxos = "=0.2.4"
omnipaxos_storage = "=0.2.4"
END
cat > src/main.rs <<'END'
use omnipaxos::messages::Message;
use omnipaxos::storage::{Entry, NoSnapshot};
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;

#[derive(Clone, Debug)]
struct Value(#[allow(dead_code)] u32);

impl Entry for Value {
    type Snapshot = NoSnapshot;
}

type Node = OmniPaxos<Value, MemoryStorage<Value>>;

/// Delivers the messages of a node, except those to `lost`.
fn send(nodes: &mut [Node], from: usize, lost: Option<u64>) {
    let mut messages: Vec<Message<Value>> = Vec::new();
    nodes[from - 1].take_outgoing_messages(&mut messages);
    for message in messages.into_iter().filter(|it| Some(it.get_receiver()) != lost) {
        nodes[message.get_receiver() as usize - 1].handle_incoming(message);
    }
}

fn settle(nodes: &mut [Node]) {
    (0..30).for_each(|turn| send(nodes, turn % 3 + 1, None));
}

fn main() {
    let nodes = &mut [1, 2, 3].map(|pid| {
        let cluster = ClusterConfig { configuration_id: 1, nodes: vec![1, 2, 3], flexible_quorum: None };
        let server = ServerConfig { pid, election_tick_timeout: 10, resend_message_tick_timeout: 1, ..Default::default() };
        cluster.build_for_server(server, MemoryStorage::default()).unwrap()
    });
    settle(nodes);
    nodes[0].try_become_leader();
    (1..=3).for_each(|from| send(nodes, from, None));
    // The AcceptSync to node 2 is lost. Its repeated promise arrives between two appends.
    send(nodes, 1, Some(2));
    nodes[1].tick();
    nodes[0].append(Value(1)).unwrap();
    send(nodes, 2, None);
    nodes[0].append(Value(2)).unwrap();
    settle(nodes);
    nodes[0].append(Value(3)).unwrap();
    settle(nodes);
    for node in nodes {
        println!("node {}: {:?}", node.get_pid(), node.read_decided_suffix(0).unwrap());
    }
}
END
output=$(cargo run --quiet)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
