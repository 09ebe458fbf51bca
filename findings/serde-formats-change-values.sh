#!/usr/bin/env bash
# rmp-serde 1.3.1, ciborium 0.2.2, pot 3.0.1 and serde-brief 0.1.1, as the encoding of a replicated state.
# Expected: a self-describing binary format for serde reads back the values of the standard library that it has written.
# Behaviour: all four write a `SocketAddr` within a tagged enum and then fail to read it. Without an error, they also
# drop the scope of a link-local address, and change `Some(None)`.
set -euo pipefail

seen='tagged address: rmp-serde fails, ciborium fails, pot fails, serde-brief fails
scoped address: rmp-serde changes, ciborium changes, pot changes, serde-brief changes
Some(None): rmp-serde changes, ciborium changes, pot changes, serde-brief changes'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cargo init --quiet --vcs none --name formats --edition 2021
cargo add --quiet serde@=1.0.230 --features derive
cargo add --quiet rmp-serde@=1.3.1 ciborium@=0.2.2 pot@=3.0.1
cargo add --quiet serde-brief@=0.1.1 --features std
cat >src/main.rs <<'RUST'
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::net::SocketAddr;

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Member {
    Voter { address: SocketAddr },
}

fn report<T: PartialEq + Serialize + DeserializeOwned>(name: &str, value: T) {
    let mut cbor = Vec::new();
    ciborium::into_writer(&value, &mut cbor).unwrap();
    let decoded: [(_, Option<T>); 4] = [
        ("rmp-serde", rmp_serde::from_slice(&rmp_serde::to_vec_named(&value).unwrap()).ok()),
        ("ciborium", ciborium::from_reader(&cbor[..]).ok()),
        ("pot", pot::from_slice(&pot::to_vec(&value).unwrap()).ok()),
        ("serde-brief", serde_brief::from_slice(&serde_brief::to_vec(&value).unwrap()).ok()),
    ];
    let result = |it: Option<T>| it.map_or("fails", |it| if it == value { "keeps" } else { "changes" });
    println!("{name}: {}", decoded.map(|(format, it)| format!("{format} {}", result(it))).join(", "));
}

fn main() {
    report("tagged address", Member::Voter { address: "10.0.0.1:7000".parse().unwrap() });
    report("scoped address", "[fe80::1%2]:7000".parse::<SocketAddr>().unwrap());
    report("Some(None)", Some(None::<u8>));
}
RUST

output=$(cargo run --quiet --target-dir target)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
