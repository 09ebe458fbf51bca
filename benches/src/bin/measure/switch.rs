//! Puts in a closed loop while a cluster of processes switches its engine, and switches back.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use benches::BoxError;
use bytes::Bytes;
use clap::{Args, value_parser};
use consensus_api::Timing;
use kv_client::protocol::SwitchRequest;
use kv_client::{Client, HttpClient};
use local_cluster::{LocalCluster, service_beside_this_program};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const NODES: u64 = 3;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 256]);
const SECOND: Duration = Duration::from_secs(1);
const WARM_UP: Duration = SECOND;
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Switch {
    /// Puts in flight, each to a key of its own
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..=1024))]
    in_flight: u16,
    /// The seconds before, between and after those with a switch
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(0..=60))]
    seconds: u32,
}

/// An acknowledged put.
struct Put {
    ended: Instant,
    latency: Duration,
}

impl Switch {
    pub(crate) async fn run(self, engine: &str, directory: &Path) -> Result<(), BoxError> {
        let cluster = LocalCluster::new(&service_beside_this_program()?, engine, NODES, directory)?.bootstrap().await?;
        println!(
            "{NODES} processes with synced disks, {} puts of {} B in flight, election timeout {} ms\n",
            self.in_flight,
            VALUE.len(),
            Timing::default().election_timeout.as_millis()
        );
        let client = cluster.client_with_window(self.in_flight.into()).await?;
        let (start, seconds) = (Instant::now() + WARM_UP, 3 * self.seconds + 2);
        let end = start + SECOND * seconds;
        let writers: JoinSet<_> = (0..self.in_flight).map(|number| write(client.clone(), number, end)).collect();
        let engines = self.switch_twice(&cluster, engine, start, seconds).await?;
        let mut puts = Vec::new();
        for written in writers.join_all().await {
            puts.extend(written?);
        }
        puts.sort_by_key(|put| put.ended);

        println!("| second | engine | puts/s | p99 ms | slowest ms | longest pause ms |");
        println!("| ---: | --- | ---: | ---: | ---: | ---: |");
        for (second, engine) in (1..).zip(engines) {
            println!(
                "| {second} | {engine} | {} |",
                row(&puts, start + SECOND * (second - 1)..start + SECOND * second)
            );
        }
        println!(
            "\nThe longest pause between two acknowledged puts was {:.1} ms. Each of {} puts was applied once.",
            millis(longest_pause(&puts, &(start..end))),
            puts.len()
        );
        Ok(())
    }

    /// Returns the engine of each second. A switch is requested early in its second, so that its effects show in that
    /// row. Raft switches to Multi-Paxos and back, and any other engine to Raft and back.
    async fn switch_twice(
        &self,
        cluster: &LocalCluster,
        first: &str,
        start: Instant,
        seconds: u32,
    ) -> Result<Vec<String>, BoxError> {
        let operator = HttpClient::new([cluster.http(cluster.wait_for_leader().await?)])?;
        let (other, mut engines) = (if first == "raft" { "paxos" } else { "raft" }, Vec::new());
        for second in 0..seconds {
            sleep_until(start + SECOND * second + SECOND / 4).await;
            let current = operator.engine(TIMEOUT).await?;
            if second % (self.seconds + 1) == self.seconds {
                let engine = if current.engine == first { other } else { first }.to_owned();
                let reply =
                    operator.switch_engine(&SwitchRequest { engine, ..SwitchRequest::default() }, TIMEOUT).await?;
                engines.push(format!("**{} → {}**", current.engine, reply.engine));
            } else {
                engines.push(current.engine);
            }
        }
        Ok(engines)
    }
}

/// Overwrites one key until `end`. The key's version reveals a put that was lost or applied twice.
async fn write(client: Client, number: u16, end: Instant) -> Result<Vec<Put>, BoxError> {
    let (key, mut puts) = (Bytes::from(format!("key{number}")), Vec::new());
    let mut begun = Instant::now();
    while begun < end {
        let version = client.put(key.clone(), VALUE).await?.version;
        let ended = Instant::now();
        puts.push(Put { ended, latency: ended - begun });
        if version != puts.len() as u64 {
            return Err(format!("key{number} has version {version} after {} puts; report this bug", puts.len()).into());
        }
        begun = ended;
    }
    Ok(puts)
}

/// Formats the figures of the puts that completed in this second. `puts` must be sorted by completion time.
fn row(puts: &[Put], second: Range<Instant>) -> String {
    let mut latencies: Vec<_> = puts.iter().filter(|put| second.contains(&put.ended)).map(|put| put.latency).collect();
    latencies.sort_unstable();
    let text =
        |latency: Option<&Duration>| latency.map_or("–".to_owned(), |latency| format!("{:.1}", millis(*latency)));
    let (p99, slowest) = (text(latencies.get(latencies.len() * 99 / 100)), text(latencies.last()));
    format!("{} | {p99} | {slowest} | {:.1}", latencies.len(), millis(longest_pause(puts, &second)))
}

/// Returns the longest time between two acknowledgements that overlaps `span`.
fn longest_pause(puts: &[Put], span: &Range<Instant>) -> Duration {
    let pauses = puts.windows(2).filter(|pair| pair[0].ended < span.end && pair[1].ended >= span.start);
    pauses.map(|pair| pair[1].ended - pair[0].ended).max().unwrap_or_default()
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_shows_in_every_second_that_it_overlaps() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let puts =
            [(100, 1), (900, 2), (2100, 1200)].map(|(at, took)| Put { ended: start + ms(at), latency: ms(took) });
        let rows = [0, 1, 2].map(|second| row(&puts, start + SECOND * second..start + SECOND * (second + 1)));
        assert_eq!(rows, ["2 | 2.0 | 2.0 | 1200.0", "0 | – | – | 1200.0", "1 | 1200.0 | 1200.0 | 1200.0"]);
    }
}
