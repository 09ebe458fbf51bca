#!/usr/bin/env bash
# prometheus-client 0.25.1 and 0.25.2, with a collector that encodes its own histogram.
# Expected: a patch release writes the same buckets for the same call of `encode_histogram`.
# Behaviour: 0.25.1 writes only `f64::MAX` as `+Inf`, and 0.25.2 only `f64::INFINITY`. No bound works with both, and neither
# returns an error: the histogram just lacks the `+Inf` bucket that OpenMetrics requires.
set -euo pipefail

seen='0.25.1 MAX: +Inf
0.25.1 INFINITY: inf
0.25.2 MAX: 1.7976931348623157e308
0.25.2 INFINITY: +Inf'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
mkdir src
cat > src/main.rs <<'END'
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::{metrics::MetricType, registry::Registry};

#[derive(Debug)]
struct OneBucket(f64);

impl Collector for OneBucket {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        let mut metric = encoder.encode_descriptor("sync_seconds", "Syncs", None, MetricType::Histogram)?;
        metric.encode_histogram::<NoLabelSet>(0.5, 1, &[(self.0, 1)], None)
    }
}

fn main() {
    let version = std::env::args().nth(1).unwrap();
    for (name, bound) in [("MAX", f64::MAX), ("INFINITY", f64::INFINITY)] {
        let (mut registry, mut page) = (Registry::default(), String::new());
        registry.register_collector(Box::new(OneBucket(bound)));
        text::encode(&mut page, &registry).unwrap();
        println!("{version} {name}: {}", page.split('"').nth(1).unwrap());
    }
}
END
run() {
    printf '[package]\nname = "finding"\nedition = "2021"\n[dependencies]\nprometheus-client = "=%s"\n' "$1" > Cargo.toml
    CARGO_PROFILE_DEV_DEBUG=false cargo run --quiet -- "$1"
}
output=$(run 0.25.1 && run 0.25.2)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
