//! Measures what the libraries cost by themselves, for the work that a cluster gives them. Each library has a file with
//! its servers and its client. This file has the loads, the closed loop and the table.
//!
//! All parties run in this process. Like a node, each server has a thread. The clients share the calling thread, so
//! their CPU time can be told from the servers' CPU time.

mod http1;
mod http2;
mod quic;
mod rocks;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use benches::BoxError;
use clap::Args;
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use measurements::machine::ProcessUse;
use measurements::units::{Unit, whole};
use rustix::time::{ClockId, clock_gettime};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::task::coop::unconstrained;

const VALUE_BYTES: usize = 256;
/// The size of a key, and of the response to a put.
const SMALL_BYTES: usize = 16;
/// The number of operations in flight over HTTP/1.1 and HTTP/2.
const CLIENTS: usize = 256;

/// Operations that are sent or written together.
#[derive(Clone, Copy)]
struct Batch {
    operations: usize,
    value_bytes: usize,
    /// The number of such batches in flight over QUIC.
    in_flight: usize,
}

const LONE: Batch = Batch { operations: 1, value_bytes: VALUE_BYTES, in_flight: 1 };
const MANY: Batch = Batch { operations: 128, value_bytes: VALUE_BYTES, in_flight: 2 };
const LARGE: Batch = Batch { operations: 16, value_bytes: 16 << 10, in_flight: 4 };

impl Batch {
    fn bytes(self) -> usize {
        self.operations * self.value_bytes
    }

    fn name(self) -> String {
        format!("{} × {} B", self.operations, whole(self.value_bytes as u64))
    }
}

#[derive(Args)]
pub(crate) struct Floors {
    /// The time of each row
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    millis: u64,
}

impl Floors {
    /// Prints the table. It starts runtimes of its own, so it must be called on a thread that may block.
    pub(crate) fn run(self, directory: &Path) -> Result<(), BoxError> {
        let time = Duration::from_millis(self.millis);
        println!("CPU is in µs per operation, and p50 is the latency of a batch or a request.\n");
        println!("| library | work | operations/s | p50 | servers' CPU | clients' CPU | bytes written per byte put |");
        println!("| --- | --- | --- | --- | --- | --- | --- |");
        for batch in [LONE, MANY, LARGE] {
            let row = rocks::appends(batch, directory, time)?;
            row.print("RocksDB", &format!("synced appends of {}", batch.name()), Some(batch.value_bytes));
        }
        for batch in [LONE, MANY, LARGE] {
            let work = format!("puts of {}, {} in flight", batch.name(), batch.in_flight);
            quic::puts(batch, time)?.print("quinn", &work, None);
        }
        let work = format!("gets of {}, {} in flight", MANY.name(), MANY.in_flight);
        quic::gets(MANY, time)?.print("quinn", &work, None);
        let load = format!("of {VALUE_BYTES} B, {CLIENTS} in flight");
        http2::calls(SMALL_BYTES + VALUE_BYTES, SMALL_BYTES, time)?.print("h2", &format!("puts {load}"), None);
        http2::calls(SMALL_BYTES, SMALL_BYTES + VALUE_BYTES, time)?.print("h2", &format!("ranges {load}"), None);
        http1::puts(time)?.print("hyper", &format!("puts {load}"), None);
        Ok(())
    }
}

/// The clocks and the disk output of this process at one moment.
struct Reading {
    at: Instant,
    process_cpu_us: f64,
    /// The CPU time of the thread that took the reading.
    thread_cpu_us: f64,
    written_bytes: u64,
}

impl Reading {
    fn take() -> Result<Reading, BoxError> {
        let micros = |clock| {
            let time = clock_gettime(clock);
            time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
        };
        Ok(Reading {
            written_bytes: ProcessUse::read(std::process::id())?.written_bytes,
            at: Instant::now(),
            thread_cpu_us: micros(ClockId::ThreadCPUTime),
            process_cpu_us: micros(ClockId::ProcessCPUTime),
        })
    }
}

/// The result of one load.
struct Row {
    before: Reading,
    after: Reading,
    operations: f64,
    latency_us: Histogram<u64>,
}

impl Row {
    /// Prints the row. `stored_bytes` is the size of an operation's value, if the load writes it to disk.
    fn print(&self, library: &str, work: &str, stored_bytes: Option<usize>) {
        let Row { before, after, operations, latency_us } = self;
        let rate = Unit::Count.show(*operations / (after.at - before.at).as_secs_f64());
        let p50 = Unit::Time.show(latency_us.value_at_quantile(0.5) as f64);
        let clients_us = (after.thread_cpu_us - before.thread_cpu_us) / *operations;
        let servers_us = (after.process_cpu_us - before.process_cpu_us) / *operations - clients_us;
        let written_bytes = (after.written_bytes - before.written_bytes) as f64 / *operations;
        let written = stored_bytes.map_or("–".to_owned(), |bytes| format!("{:.1}", written_bytes / bytes as f64));
        println!("| {library} | {work} | {rate} | {p50} | {servers_us:.2} | {clients_us:.2} | {written} |");
    }
}

/// A client with one request in flight.
trait Caller {
    /// Sends a request, and waits for the whole response.
    async fn call(&mut self) -> Result<(), BoxError>;
}

/// Lets each caller repeat its call until the time is over. A call counts as `operations_per_call` operations.
async fn closed_loop(callers: Vec<impl Caller>, operations_per_call: usize, time: Duration) -> Result<Row, BoxError> {
    let before = Reading::take()?;
    let end = before.at + time;
    // All callers are one task. With the runtime's budget for a task, many ready callers would be polled in vain.
    let latencies = unconstrained(try_join_all(callers.into_iter().map(|caller| repeat_call(caller, end)))).await?;
    let after = Reading::take()?;
    let latency_us = merge(latencies)?;
    Ok(Row { before, after, operations: latency_us.len() as f64 * operations_per_call as f64, latency_us })
}

/// Makes at least one call, and returns the latencies in microseconds.
async fn repeat_call(mut caller: impl Caller, end: Instant) -> Result<Histogram<u64>, BoxError> {
    let mut latency_us = Histogram::<u64>::new(2)?;
    while latency_us.is_empty() || Instant::now() < end {
        let since = Instant::now();
        caller.call().await?;
        latency_us.record(since.elapsed().as_micros() as u64)?;
    }
    Ok(latency_us)
}

fn merge(histograms: Vec<Histogram<u64>>) -> Result<Histogram<u64>, BoxError> {
    let mut merged = Histogram::<u64>::new(2)?;
    for histogram in histograms {
        merged.add(histogram)?;
    }
    Ok(merged)
}

/// Returns a runtime whose tasks run on a thread of their own until it is dropped. A task that fails closes its
/// connection or its stream, so the client reports the failure.
fn server_runtime() -> std::io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(1).enable_all().build()
}

/// Returns a runtime whose tasks run on the calling thread.
fn client_runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Serves each TCP connection with a task of the current runtime, and returns the listener's address.
async fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> Result<SocketAddr, BoxError>
where
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            if socket.set_nodelay(true).is_ok() {
                tokio::spawn(serve(socket));
            }
        }
    });
    Ok(address)
}

async fn connect(address: SocketAddr) -> Result<TcpStream, BoxError> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
