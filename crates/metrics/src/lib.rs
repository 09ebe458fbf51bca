//! The Prometheus metrics that every node has, whatever its state machine is. `docs/reference/metrics.md` lists them.
//!
//! Counters start at zero when the node starts. They are not read atomically, so they may disagree by a few requests.

#![warn(missing_docs)]

pub mod encode;
mod format;
#[cfg(feature = "quic")]
mod quic;
mod replica;

use std::fmt;

use consensus_api::ReplicaStatus;
use prometheus_client::collector::Collector;
pub use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

pub use self::format::Format;
#[cfg(feature = "quic")]
pub use self::quic::encode_quic;
pub use self::replica::{encode_replica, encode_store};

struct Families<F>(F);

impl<F> fmt::Debug for Families<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Families")
    }
}

impl<F: Fn(&mut DescriptorEncoder<'_>) -> fmt::Result + Send + Sync + 'static> Collector for Families<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0(&mut encoder)
    }
}

/// Returns the text for a scraper: the node's id and engine, and the metrics that `families` encodes.
///
/// # Errors
/// [`fmt::Error`] if the Prometheus encoder fails.
pub fn to_text(
    status: &ReplicaStatus,
    format: Format,
    families: impl Fn(&mut DescriptorEncoder<'_>) -> fmt::Result + Send + Sync + 'static,
) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    let engine = [("engine", status.engine_name.to_string())];
    registry.register("quorate_engine", "The engine that runs", Info::new(engine));
    let node = [("node", status.node.to_string()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
    registry.register("quorate_node", "The node's id and version", Info::new(node));
    registry.register_collector(Box::new(Families(families)));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(match format {
        Format::Classic => format::to_classic(&text),
        Format::OpenMetrics => text,
    })
}
