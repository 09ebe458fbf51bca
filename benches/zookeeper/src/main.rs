//! `kv-service bench` for ZooKeeper: `zookeeper-bench bench --endpoints 127.0.0.1:2181`. `compare` runs it for the
//! subject `zookeeper`.
//!
//! A key is a node below [`PARENT`]. A revision is a zxid.

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use futures_util::future::LocalBoxFuture;
use kv_cli::bench::{self, BenchArgs, Failure, ForeignClient, ForeignSystem, Found, Stored};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_client::{Acls, Client, CreateMode, Error, Stat};

/// ZooKeeper keeps metrics for each child of the root. With 20,000 keys there, its command `mntr` returned several MB, and
/// took a third of the CPU time of a measurement.
const PARENT: &str = "/keys";
/// The longest session that ZooKeeper grants by default.
const SESSION_TIMEOUT: Duration = Duration::from_secs(40);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_BYTES_MAX: u64 = 64 << 10;

#[derive(Parser)]
#[command(name = "zookeeper-bench", version)]
enum Command {
    /// Measure the throughput and the latency of ZooKeeper
    Bench(BenchArgs),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Command::Bench(arguments) = Command::parse();
    let Err(error) = bench::run_against(&ZooKeeper, arguments).await else { return ExitCode::SUCCESS };
    eprintln!("zookeeper-bench: {error}");
    error.exit_status().into()
}

#[derive(Debug)]
struct ZooKeeper;

impl ForeignSystem for ZooKeeper {
    fn protocol(&self) -> &'static str {
        "zookeeper"
    }

    fn is_leader(&self, endpoint: String) -> LocalBoxFuture<'static, Result<bool, String>> {
        Box::pin(async move {
            let status =
                tokio::time::timeout(STATUS_TIMEOUT, status_of(&endpoint)).await.unwrap_or_else(|it| Err(it.into()));
            let status = status.map_err(|error| error.to_string())?;
            Ok(status.lines().any(|line| matches!(line, "Mode: leader" | "Mode: standalone")))
        })
    }

    fn connect(&self, endpoint: String) -> LocalBoxFuture<'static, Result<Box<dyn ForeignClient>, String>> {
        Box::pin(async move {
            match Client::connector().with_session_timeout(SESSION_TIMEOUT).connect(&endpoint).await {
                Ok(client) => Ok(Box::new(Session(client)) as _),
                Err(error) => Err(format!("cannot open a session at {endpoint}: {error}; check maxClientCnxns")),
            }
        })
    }
}

async fn status_of(endpoint: &str) -> std::io::Result<String> {
    let (mut stream, mut status) = (TcpStream::connect(endpoint).await?, String::new());
    stream.write_all(b"srvr").await?;
    stream.take(STATUS_BYTES_MAX).read_to_string(&mut status).await.map(|_| status)
}

struct Session(Client);

impl ForeignClient for Session {
    fn get(&self, key: String, may_be_stale: bool) -> LocalBoxFuture<'_, Result<Option<Found>, Failure>> {
        Box::pin(async move {
            let path = format!("{PARENT}/{key}");
            // The library queues a request at once, and a session executes its requests in order. So both share a round trip.
            let (sync, read) = ((!may_be_stale).then(|| self.0.sync(&path)), self.0.get_data(&path));
            if let Some(sync) = sync {
                sync.await.map_err(failure)?;
            }
            match read.await {
                Ok((value, stat)) => {
                    Ok(Some(Found { value: value.into(), mod_revision: stat.mzxid as u64, version: version(&stat) }))
                }
                Err(Error::NoNode) => Ok(None),
                Err(error) => Err(failure(error)),
            }
        })
    }

    fn put(&self, key: String, value: Bytes) -> LocalBoxFuture<'_, Result<Stored, Failure>> {
        Box::pin(async move {
            let path = format!("{PARENT}/{key}");
            let mut written = self.0.set_data(&path, &value, None).await;
            if written == Err(Error::NoNode) {
                let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
                let create = async || self.0.create(&path, &value, &options).await.map(|(stat, _)| stat);
                written = create().await;
                if written == Err(Error::NoNode) {
                    self.0.mkdir(PARENT, &options).await.map_err(failure)?;
                    written = create().await;
                }
            }
            if written == Err(Error::NodeExists) {
                written = self.0.set_data(&path, &value, None).await;
            }
            written.map(|stat| Stored { revision: stat.mzxid as u64, version: Some(version(&stat)) }).map_err(failure)
        })
    }

    fn delete(&self, key: String) -> LocalBoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            match self.0.delete(&format!("{PARENT}/{key}"), None).await {
                Ok(()) | Err(Error::NoNode) => Ok(()),
                Err(error) => Err(failure(error)),
            }
        })
    }
}

/// ZooKeeper does not count the creation.
fn version(stat: &Stat) -> u64 {
    stat.version as u64 + 1
}

fn failure(error: Error) -> Failure {
    match error {
        Error::NoNode | Error::NoAuth | Error::Throttled | Error::BadArguments(_) => {
            Failure::Rejected(error.to_string().into())
        }
        _ => Failure::Unknown,
    }
}
