//! Reads a store's data to find damage before a client or a peer needs the data.
//!
//! Damage to the tables or the log must stop the node, so that it serves nothing from them. A damaged snapshot is
//! deleted, and the node continues.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{ScrubStep, StoreError};
use runtime::time::sleep;

/// The default rate of the regular passes, in bytes per second.
pub const BYTES_PER_SECOND_DEFAULT: u64 = 4 << 20;
/// The time from the start to the first pass. A start has just read most of the data.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
/// The time between two passes.
const PAUSE: Duration = Duration::from_secs(3600);
/// How often the node asks whether another reader of the store has found damage.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One pass over a store. Each call takes one short step, and blocks on the disk.
pub type ScrubPass = Box<dyn FnMut() -> Result<ScrubStep, StoreError> + Send>;

/// A store that can be searched for damage. Neither method may block.
pub trait Scrub: Send + Sync {
    /// Begins a pass.
    fn begin(&self) -> ScrubPass;

    /// Describes the damage that any reader has found in the tables, or returns `None` if none was found.
    fn table_damage(&self) -> Option<String>;
}

/// What to scrub, and how fast.
pub struct ScrubSettings {
    /// The node's store.
    pub store: Arc<dyn Scrub>,
    /// The maximum rate of the regular passes, or `None` to scrub only on request.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// The result of a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The number of bytes that were read.
    pub checked_bytes: u64,
    /// The damage of each snapshot that was deleted.
    pub damaged_snapshots: Vec<String>,
    /// The damage to the log or the tables that has ended the pass.
    pub damage: Option<String>,
}

impl ScrubSettings {
    /// Runs the regular passes until the log or the tables turn out to be damaged, and describes that damage.
    pub async fn until_damaged(&self) -> String {
        tokio::select! {
            biased;
            damage = self.scrub_regularly() => damage,
            damage = self.watch_tables() => damage,
        }
    }

    async fn scrub_regularly(&self) -> String {
        let Some(rate) = self.bytes_per_second else { return std::future::pending().await };
        sleep(FIRST_PAUSE).await;
        loop {
            match run_pass(&*self.store, Some(rate)).await {
                Ok(ScrubReport { damage: Some(damage), .. }) => return damage,
                Ok(ScrubReport { checked_bytes, damaged_snapshots, .. }) => {
                    tracing::info!(bytes = checked_bytes, damage = damaged_snapshots.len(), "scrub finished");
                }
                Err(error) => tracing::warn!(%error, "scrub not finished; the node tries again in an hour"),
            }
            sleep(PAUSE).await;
        }
    }

    /// Notices damage whose reader does not stop the node itself, such as the thread that takes snapshots.
    async fn watch_tables(&self) -> String {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Some(damage) = self.store.table_damage() {
                return format!("the tables are damaged: {damage}; the next start repairs them");
            }
        }
    }
}

/// Reads all data once, at no more than `bytes_per_second` if that is set.
///
/// # Errors
/// Fails on an I/O error that says nothing about the data.
pub async fn run_pass(store: &dyn Scrub, bytes_per_second: Option<NonZeroU64>) -> Result<ScrubReport, StoreError> {
    let (mut pass, mut report) = (store.begin(), ScrubReport::default());
    loop {
        let stepping = runtime::task::spawn_blocking(move || pass().map(|step| (step, pass)));
        let (step, rest) = stepping.await.map_err(StoreError::recoverable)??;
        pass = rest;
        match step {
            ScrubStep::Read(bytes) => {
                report.checked_bytes += bytes;
                if let Some(rate) = bytes_per_second {
                    sleep(Duration::from_secs_f64(bytes as f64 / rate.get() as f64)).await;
                }
            }
            ScrubStep::DamagedSnapshot(damage) => {
                tracing::error!(%damage, "the scrub has found a damaged snapshot");
                report.damaged_snapshots.push(damage);
            }
            ScrubStep::Damaged(damage) => return Ok(ScrubReport { damage: Some(damage), ..report }),
            ScrubStep::Done => return Ok(report),
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::time::Instant;

    use super::*;

    /// A store whose passes take these steps.
    struct Steps(Vec<ScrubStep>);

    impl Scrub for Steps {
        fn begin(&self) -> ScrubPass {
            let mut steps = self.0.clone().into_iter();
            Box::new(move || Ok(steps.next().unwrap_or(ScrubStep::Done)))
        }

        fn table_damage(&self) -> Option<String> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_regular_pass_keeps_its_rate_and_ends_at_damage() {
        let steps = vec![ScrubStep::Read(1000), ScrubStep::Read(2000), ScrubStep::Damaged("bad".into())];
        let (began, settings) =
            (Instant::now(), ScrubSettings { store: Arc::new(Steps(steps)), bytes_per_second: NonZeroU64::new(100) });
        assert_eq!(settings.until_damaged().await, "bad");
        assert_eq!(began.elapsed().as_secs(), FIRST_PAUSE.as_secs() + 30);
    }
}
