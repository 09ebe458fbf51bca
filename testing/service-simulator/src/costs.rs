//! How long the work of a node takes.

use std::time::Duration;

/// The speed of a node's machine. `docs/simulation.md` explains the fields.
#[derive(Clone, Debug, Default)]
pub struct Costs {
    pub message_ns: u64,
    pub message_kibibyte_ns: u64,
    pub write_ns: u64,
    pub record_ns: u64,
    pub change_ns: u64,
    /// Shares in permille that ascend from 0 to 1000, each with its quantile.
    pub sync_us: Vec<[u64; 2]>,
    pub sync_kibibyte_ns: u64,
    /// A further delay of each sync.
    pub disk_delay: Duration,
    pub password_hash: Duration,
    /// The number of threads of each port for clients.
    pub client_threads: usize,
}

impl Costs {
    /// Returns the costs of a small virtual machine with an SSD.
    pub fn typical() -> Costs {
        let (sync_us, password_hash) = (vec![[0, 500], [990, 1500], [1000, 5000]], Duration::from_millis(400));
        Costs { sync_us, password_hash, client_threads: 1, ..Costs::default() }
    }

    pub(crate) fn message(&self, bytes: usize) -> Duration {
        Duration::from_nanos(self.message_ns + bytes as u64 * self.message_kibibyte_ns / 1024)
    }

    /// Draws the time of a sync.
    pub(crate) fn sync(&self, bytes: u64) -> Duration {
        let millionths = runtime::random() % 1_000_000;
        let quantile_us = match self.sync_us.windows(2).find(|pair| millionths < pair[1][0] * 1000) {
            Some(&[[from, low_us], [to, high_us]]) => {
                low_us + (high_us - low_us) * (millionths - from * 1000) / ((to - from) * 1000)
            }
            _ => 0,
        };
        Duration::from_micros(quantile_us + bytes * self.sync_kibibyte_ns / 1_024_000) + self.disk_delay
    }
}
