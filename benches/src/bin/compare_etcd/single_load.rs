//! `compare-etcd load`: runs one load against a node that is already running.

use std::net::SocketAddr;

use benches::BoxError;
use benches::comparison::closed_loop::ClosedLoop;
use benches::comparison::machine::ProcessUse;
use clap::{Args, ValueEnum, value_parser};

use crate::etcd_load::{Endpoint, Generator, KEYS_MAX};
use crate::figures::{WATCHERS, gets, puts};
use crate::measure::summary;
use crate::watch_load;

#[derive(Args)]
pub(crate) struct SingleLoad {
    /// The load
    kind: Kind,
    /// The IP address and port of etcd's API, without TLS
    address: SocketAddr,
    /// The number of clients [default: 64, or 1000 watchers]
    #[arg(long, value_parser = value_parser!(u32).range(1..=100_000))]
    clients: Option<u32>,
    /// The duration; there is no warm-up
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The number of keys; ranges write them first
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// The processes of the nodes, with commas between them, to show their processor time
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Puts,
    Ranges,
    Watch,
}

impl SingleLoad {
    /// Prints the figures. Fails if any request does.
    pub(crate) async fn run(&self) -> Result<(), BoxError> {
        if let Some(pid) = self.pids.iter().find(|pid| ProcessUse::read(**pid).is_err()) {
            return Err(format!("there is no process {pid}; correct --pids").into());
        }
        let settings = ClosedLoop { keys: self.keys, warmup_s: 0, seconds: self.seconds };
        let endpoint = Endpoint { address: self.address, processes: (1..).zip(self.pids.iter().copied()).collect() };
        let clients = self.clients.unwrap_or(if self.kind == Kind::Watch { WATCHERS } else { 64 });
        let generator = Generator::new(settings);
        endpoint.wait_ready().await?;
        if self.kind == Kind::Ranges {
            generator.preload(&endpoint).await?;
        }
        eprintln!("measuring for {} s", self.seconds);
        let load = match self.kind {
            Kind::Puts => generator.run(puts(clients.into()), &endpoint).await?,
            Kind::Ranges => generator.run(gets(clients.into()), &endpoint).await?,
            Kind::Watch => watch_load::run(&settings, clients, &endpoint).await?,
        };
        println!("{}", summary(&load));
        if load.errors.is_empty() { Ok(()) } else { Err(format!("requests failed: {:?}", load.errors).into()) }
    }
}
