#!/usr/bin/env bash
# raft (raft-rs) 0.7.0, with `Config::batch_append`.
# Expected: an entry is committed only if a majority holds it, whichever messages are lost.
# Behaviour: `try_batching` adds entries to a queued empty append without checking that they follow its index. The follower
# acknowledges that index plus the number of entries, which is more than it holds, and the leader commits by it.
set -euo pipefail

seen='batch_append false: committed 2, the logs end at [3, 2, 1]
batch_append true: committed 3, the logs end at [3, 2, 1]'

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
    for batch_append in [false, true] {
        let mut nodes = [1, 2, 3].map(|id| start(Config { id, batch_append, ..Config::default() }, vec![1, 2, 3]));
        nodes[0].campaign().unwrap();
        settle(&mut nodes);
        let [leader, follower, _] = &mut nodes;
        let deliver = |from: &mut Node, to: &mut Node| {
            let id = to.raft.id;
            flush(from).into_iter().filter(|it| it.to == id).for_each(|it| to.step(it).unwrap());
        };
        // Node 2 stores entry 2, and its answer is lost.
        leader.propose(vec![], b"a".to_vec()).unwrap();
        deliver(leader, follower);
        flush(follower);
        // The answers to two heartbeats arrive, and in between the transport reports the loss.
        leader.ping();
        leader.ping();
        deliver(leader, follower);
        let answers = flush(follower);
        leader.step(answers[0].clone()).unwrap();
        leader.report_unreachable(2);
        leader.step(answers[1].clone()).unwrap();
        deliver(leader, follower);
        // Entry 3 reaches no other node.
        leader.propose(vec![], b"b".to_vec()).unwrap();
        flush(leader);
        deliver(follower, leader);
        let committed = leader.raft.raft_log.committed;
        let ends = nodes.map(|node| node.raft.raft_log.last_index());
        println!("batch_append {batch_append}: committed {committed}, the logs end at {ends:?}");
    }
}
END
output=$(cargo run --quiet)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
