#!/usr/bin/env bash
# raft (raft-rs) 0.7.0, with the default `ReadOnlyOption::Safe`.
# Expected: a read index covers every entry that was committed before the read began.
# Behaviour: a leader that has demoted itself keeps leading. If one voter is left, it takes the shortcut for a single voter
# and answers without a heartbeat, although it is not that voter. The index is stale once the voter has elected itself.
set -euo pipefail

seen='node 2 has committed 4; then node 1 gives the read index 2'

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
raft = { version = "=0.7.0", default-features = false, features = ["protobuf-codec"] }
slog = "2"
END
cat > src/main.rs <<'END'
use raft::{prelude::*, storage::MemStorage};

type Node = RawNode<MemStorage>;

fn start(config: Config, voters: Vec<u64>) -> Node {
    let storage = MemStorage::new_with_conf_state((voters, vec![]));
    RawNode::new(&config, storage, &slog::Logger::root(slog::Discard, slog::o!())).unwrap()
}

/// Stores what is ready, and returns the messages.
fn flush(node: &mut Node) -> Vec<Message> {
    let mut ready = node.ready();
    node.store().wl().append(ready.entries()).unwrap();
    let messages = [ready.take_messages(), ready.take_persisted_messages()].concat();
    [messages, node.advance(ready).take_messages()].concat()
}

/// Delivers all messages between these nodes.
fn settle(nodes: &mut [Node]) {
    for _ in 0..10 {
        for message in nodes.iter_mut().flat_map(flush).collect::<Vec<_>>() {
            if let Some(node) = nodes.iter_mut().find(|node| node.raft.id == message.to) {
                node.step(message).unwrap();
            }
        }
    }
}

fn main() {
    let mut nodes = [1, 2].map(|id| start(Config { id, ..Config::default() }, vec![1, 2]));
    nodes[0].campaign().unwrap();
    settle(&mut nodes);
    let change = ConfChange { change_type: ConfChangeType::AddLearnerNode, node_id: 1, ..ConfChange::default() };
    nodes[0].propose_conf_change(vec![], change.clone()).unwrap();
    settle(&mut nodes);
    for node in &mut nodes {
        assert_eq!(node.raft.raft_log.committed, 2);
        node.apply_conf_change(&change).unwrap();
    }
    // From here on the link is cut.
    nodes[1].campaign().unwrap();
    nodes[1].propose(vec![], b"a".to_vec()).unwrap();
    settle(&mut nodes[1..]);
    nodes[0].read_index(b"read".to_vec());
    let index = nodes[0].ready().read_states()[0].index;
    println!("node 2 has committed {}; then node 1 gives the read index {index}", nodes[1].raft.raft_log.committed);
}
END
output=$(cargo run --quiet)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
