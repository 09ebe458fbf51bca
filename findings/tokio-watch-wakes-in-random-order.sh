#!/usr/bin/env bash
# tokio 1.55.1, as the base of a deterministic simulation.
# Expected: on one thread, without I/O, timers or `select!`, a program runs its tasks in the same order every time.
# Behaviour: a `watch` channel wakes its receivers in an order that changes from run to run. `broadcast` does not.
set -euo pipefail

seen='broadcast: one order
watch: several orders'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cargo init --quiet --vcs none --name order --edition 2021
cargo add --quiet tokio@=1.55.1 --features rt,sync,macros
cat >src/main.rs <<'RUST'
use tokio::sync::{broadcast, watch};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let uses_watch = std::env::args().any(|argument| argument == "watch");
    let (watched, broadcasted) = (watch::Sender::new(()), broadcast::Sender::new(1));
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..10 {
        let (mut watch, mut broadcast) = (watched.subscribe(), broadcasted.subscribe());
        tasks.spawn(async move {
            if uses_watch { watch.changed().await.unwrap() } else { broadcast.recv().await.unwrap() }
            print!("{number}");
        });
    }
    tasks.spawn(async move {
        watched.send(()).unwrap();
        broadcasted.send(()).unwrap();
    });
    tasks.join_all().await;
    println!();
}
RUST
cargo build --quiet --target-dir target

output=$(for channel in broadcast watch; do
    orders=$(for _ in {1..20}; do target/debug/order $channel; done | sort -u | wc -l)
    ((orders == 1)) && echo "$channel: one order" || echo "$channel: several orders"
done)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
