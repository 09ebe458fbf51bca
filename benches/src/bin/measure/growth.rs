//! Measures whether puts slow down as the keys or the log grow, and how long a start takes.
//!
//! Each size has a cluster of its own. They are measured in turn, in many short rounds, so that a drift of the machine
//! affects all alike. The first size is measured twice, which shows the noise.

use std::path::Path;
use std::time::Duration;

use benches::BoxError;
use benches::puts::Puts;
use benches::replicas::{Replicas, Settings};
use clap::Args;
use compare::stats::Spread;
use compare::units::{Unit, ratio, whole};
use replica::SnapshotSettings;

use crate::snapshots::Restart;

const IN_FLIGHT: [u64; 2] = [1, 64];
const FILL_IN_FLIGHT: u64 = 1024;
const VALUE_BYTES: usize = 256;

#[derive(Args)]
pub(crate) struct Growth {
    /// The numbers of keys; the others are compared with the first
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000, 10_000_000],
        value_parser = clap::value_parser!(u64).range(1..))]
    keys: Vec<u64>,
    /// The length of a log that no snapshot trims, with the first number of keys
    #[arg(long, default_value_t = 1_000_000)]
    entries: u64,
    /// The number of measurements of each size
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The time of each measurement
    #[arg(long, default_value_t = 30)]
    millis: u64,
}

/// A filled cluster of one node, so that no network hides the cost of the store.
struct Subject {
    name: String,
    keys: u64,
    cluster: Replicas,
    /// The median latency of each round, for each of [`IN_FLIGHT`].
    p50_us: [Vec<f64>; IN_FLIGHT.len()],
}

impl Growth {
    pub(crate) async fn run(self, engine: &str, directory: &Path) -> Result<(), BoxError> {
        let settings = Settings { timing: Restart::timing(), ..Settings::of(engine)? };
        let mut subjects = Vec::new();
        for &keys in &self.keys {
            let name = format!("{} keys", whole(keys));
            subjects.push(Subject::fill(name, settings.clone(), directory, keys, keys).await?);
        }
        let name = format!("{} keys again", whole(self.keys[0]));
        subjects.push(Subject::fill(name, settings.clone(), directory, self.keys[0], self.keys[0]).await?);
        let name = format!("{} keys, {} entries in the log", whole(self.keys[0]), whole(self.entries));
        let untrimmed = Settings { snapshots: SnapshotSettings::on_demand(), ..settings };
        subjects.push(Subject::fill(name, untrimmed, directory, self.keys[0], self.entries).await?);
        // Run the loads one after another: the flushes that many puts leave behind would delay the next size's single
        // puts.
        for load in 0..IN_FLIGHT.len() {
            for _ in 0..self.rounds {
                for subject in &mut subjects {
                    subject.measure(load, Duration::from_millis(self.millis)).await?;
                }
            }
        }
        println!("{engine}, one node, puts of {VALUE_BYTES} B to random keys; medians of {} rounds\n", self.rounds);
        println!("| state | p50, 1 in flight | ratio | p50, 64 in flight | ratio | start |");
        println!("| --- | --- | --- | --- | --- | --- |");
        let first = subjects[0].medians_us();
        for mut subject in subjects {
            print!("| {} ", subject.name);
            for (us, first_us) in subject.medians_us().into_iter().zip(first) {
                print!("| {} | {} ", Unit::Time.show(us), ratio(us / first_us));
            }
            println!("| {:.2} s |", Restart::restart(&mut subject.cluster).await?.as_secs_f64());
            subject.cluster.stop(Restart::ONLY).await?;
        }
        Ok(())
    }
}

impl Subject {
    async fn fill(name: String, settings: Settings, parent: &Path, keys: u64, puts: u64) -> Result<Subject, BoxError> {
        eprintln!("writing {name}");
        let cluster = Replicas::bootstrap(settings, &parent.join(&name), 1).await?;
        let fill = Puts { keys, value_bytes: VALUE_BYTES, in_flight: FILL_IN_FLIGHT };
        fill.write(&cluster.leader_log().await?, puts).await?;
        Ok(Subject { name, keys, cluster, p50_us: Default::default() })
    }

    async fn measure(&mut self, load: usize, time: Duration) -> Result<(), BoxError> {
        let log = self.cluster.leader_log().await?;
        let puts = Puts { keys: self.keys, value_bytes: VALUE_BYTES, in_flight: IN_FLIGHT[load] };
        let (stats, ()) = puts.write_during(&log, tokio::time::sleep(time)).await?;
        self.p50_us[load].push(stats.quantile_ms(0.5) * 1000.0);
        Ok(())
    }

    fn medians_us(&self) -> [f64; IN_FLIGHT.len()] {
        self.p50_us.each_ref().map(|rounds| Spread::of(rounds.iter().copied()).map_or(f64::NAN, |spread| spread.median))
    }
}
