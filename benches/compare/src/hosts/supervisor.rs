//! `compare --supervise`: owns the processes on one machine, and executes the requests on its standard input.
//!
//! It ends when its input ends, after [`SILENCE_MAX`] without a request, or at a signal. It then kills all its
//! processes, also paused ones, and deletes their files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, OnceLock};

use compare::BoxError;
use compare::machine::{MachineTime, ProcessUse};
use local_cluster::{free_port, program_at};
use parking_lot::Mutex;
use rustix::process::{self as unix, Pid};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::inspect::{self, HISTORY_FILE, LOG_FILE};
use super::protocol::{Request, Response, SILENCE_MAX, Signal, Start, Usage};
use super::tls::Tls;
use super::{http, round_trip, stop_requested};

/// The number of lines that may wait in each direction.
const LINES_MAX: usize = 64;

/// The input and the output of an interactive process.
type Pipes = Arc<tokio::sync::Mutex<(ChildStdin, Lines<BufReader<ChildStdout>>)>>;

struct Process {
    child: Child,
    pipes: Option<Pipes>,
}

struct Supervisor {
    /// The directory that relative programs are in.
    directory: PathBuf,
    /// The directory of all processes.
    run: PathBuf,
    processes: Mutex<BTreeMap<String, Process>>,
    tls: OnceLock<Tls>,
}

pub(crate) async fn supervise(directory: &Path) -> Result<(), BoxError> {
    let (stop, directory) = (stop_requested()?, directory.canonicalize()?);
    let run = TempDir::with_prefix_in("run-", &directory)?;
    let supervisor = Arc::new(Supervisor {
        directory,
        run: run.path().to_owned(),
        processes: Mutex::default(),
        tls: OnceLock::new(),
    });
    let mut tasks = JoinSet::new();
    let outcome = tokio::select! {
        outcome = serve(&supervisor, &mut tasks) => outcome,
        () = stop => Ok(()),
    };
    tasks.shutdown().await;
    supervisor.kill_where(|_| true).await;
    outcome
}

async fn serve(supervisor: &Arc<Supervisor>, tasks: &mut JoinSet<()>) -> Result<(), BoxError> {
    let (mut input, output) = standard_streams();
    while let Ok(Some(line)) = timeout(SILENCE_MAX, input.recv()).await {
        let (number, request): (u64, Request) = serde_json::from_str(&line)?;
        let (supervisor, output) = (supervisor.clone(), output.clone());
        tasks.spawn(async move {
            let response: Response = supervisor.execute(request).await.map_err(|error| error.to_string());
            // If the output is closed, the input ends too.
            let _ = output.send(json!((number, response)).to_string()).await;
        });
        while tasks.try_join_next().is_some() {}
    }
    Ok(())
}

/// Returns the lines of standard input, and a queue for standard output. Each stream has a thread, because a lost
/// connection blocks it for ever.
fn standard_streams() -> (mpsc::Receiver<String>, mpsc::Sender<String>) {
    let ((read, input), (output, mut to_write)) = (mpsc::channel(LINES_MAX), mpsc::channel::<String>(LINES_MAX));
    std::thread::spawn(move || io::stdin().lines().map_while(Result::ok).all(|line| read.blocking_send(line).is_ok()));
    std::thread::spawn(move || {
        std::iter::from_fn(|| to_write.blocking_recv()).try_for_each(|line| writeln!(io::stdout(), "{line}"))
    });
    (input, output)
}

impl Supervisor {
    async fn execute(&self, request: Request) -> Result<Value, BoxError> {
        let (path, tls) = (|name: &str| self.run.join(name), self.tls.get());
        Ok(match request {
            Request::Ping => Value::Null,
            Request::Describe => json!(blocking(path(""), inspect::describe).await?),
            Request::Directory => json!(self.run),
            Request::Port => json!(free_port()?),
            Request::UseTls(certificates) => {
                json!(self.tls.set(certificates.install(&self.run)?).map_err(|_| "the certificates are set already")?)
            }
            Request::Echo { address } => json!(round_trip::echo(address).await?),
            Request::RoundTrip { from, to } => json!(round_trip::measure(from, to).await?),
            Request::Start(start) => json!(self.start(start)?),
            Request::Run(start) => json!(self.run_to_end(start).await?),
            Request::Signal { process, signal } => json!(self.signal(&process, signal).await?),
            Request::ReadLine { process } => {
                let line = self.pipes(&process)?.lock().await.1.next_line().await?;
                json!(line.ok_or_else(|| self.has_ended(&process))?)
            }
            Request::WriteLine { process } => json!(self.pipes(&process)?.lock().await.0.write_all(b"\n").await?),
            Request::CheckRunning { cluster } => json!(self.check_running(&cluster)?),
            Request::Usage { cluster } => json!(self.usage(&cluster)?),
            Request::CheckHistory { process } => {
                json!(blocking(path(&process).join(HISTORY_FILE), inspect::check_history).await?)
            }
            Request::Collect { cluster } => json!(blocking(path(&cluster), inspect::collect).await?),
            Request::Remove { cluster } => {
                self.kill_where(|process| is_in(process, &cluster)).await;
                json!(blocking(path(&cluster), remove_directory).await?)
            }
            Request::Probe { address, path, timeout } => json!(http::probe(tls, address, &path, timeout).await),
            Request::Exchange { address, text, timeout } => json!(http::exchange(address, &text, timeout).await),
            Request::Call { address, method, path, body } => http::call(tls, address, &method, &path, body).await?,
            Request::Put { address, key, value_bytes } => json!(http::put(tls, address, &key, value_bytes).await?),
        })
    }

    fn start(&self, start: Start) -> Result<(), BoxError> {
        let Start { process, program, arguments, environment, is_interactive } = start;
        let (program, directory) = (self.directory.join(program), self.run.join(&process));
        fs::create_dir_all(&directory)?;
        let log = File::options().create(true).append(true).open(directory.join(LOG_FILE))?;
        let mut command = Command::from(program_at(&program, &self.run));
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD_")) {
            command.env_remove(name);
        }
        match is_interactive {
            true => command.stdin(Stdio::piped()).stdout(Stdio::piped()),
            false => command.stdin(Stdio::null()).stdout(log.try_clone()?),
        };
        command.args(arguments).envs(environment).current_dir(directory).stderr(log).kill_on_drop(true);
        #[cfg(target_os = "linux")]
        kill_with_parent(&mut command);
        let mut child = command.spawn().map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        let pipes = child.stdin.take().zip(child.stdout.take().map(|output| BufReader::new(output).lines()));
        self.processes.lock().insert(process, Process { child, pipes: pipes.map(|pipes| Arc::new(pipes.into())) });
        Ok(())
    }

    async fn run_to_end(&self, start: Start) -> Result<(), BoxError> {
        let name = start.process.clone();
        self.start(start)?;
        let mut process = self.processes.lock().remove(&name).ok_or_else(|| self.has_ended(&name))?;
        if process.child.wait().await?.success() { Ok(()) } else { Err(self.has_ended(&name)) }
    }

    async fn signal(&self, process: &str, signal: Signal) -> Result<(), BoxError> {
        let pid = self.processes.lock().get(process).and_then(|process| Pid::from_raw(process.child.id()? as i32));
        let pid = pid.ok_or_else(|| self.has_ended(process))?;
        match signal {
            Signal::Pause => unix::kill_process(pid, unix::Signal::STOP)?,
            Signal::Resume => unix::kill_process(pid, unix::Signal::CONT)?,
            Signal::Kill => self.kill_where(|name| name == process).await,
        }
        Ok(())
    }

    /// Kills the selected processes at almost the same time, and waits until they are gone.
    async fn kill_where(&self, is_selected: impl Fn(&str) -> bool) {
        let mut selected: Vec<Process> = {
            let mut processes = self.processes.lock();
            let names: Vec<String> = processes.keys().filter(|name| is_selected(name)).cloned().collect();
            names.iter().filter_map(|name| processes.remove(name)).collect()
        };
        // Both calls fail only for a process that is gone already.
        for process in &mut selected {
            let _ = process.child.start_kill();
        }
        for process in &mut selected {
            let _ = process.child.wait().await;
        }
    }

    fn pipes(&self, process: &str) -> Result<Pipes, BoxError> {
        let pipes = self.processes.lock().get(process).and_then(|process| process.pipes.clone());
        pipes.ok_or_else(|| self.has_ended(process))
    }

    fn check_running(&self, cluster: &str) -> Result<(), BoxError> {
        for (name, process) in self.processes.lock().iter_mut() {
            if is_in(name, cluster) && process.pipes.is_none() && process.child.try_wait()?.is_some() {
                return Err(self.has_ended(name));
            }
        }
        Ok(())
    }

    fn usage(&self, cluster: &str) -> Result<Usage, BoxError> {
        self.check_running(cluster)?;
        let mut nodes = BTreeMap::new();
        for (name, process) in self.processes.lock().iter() {
            if let Some(pid) = process.child.id().filter(|_| is_in(name, cluster) && process.pipes.is_none()) {
                nodes.insert(name.clone(), ProcessUse::read(pid)?);
            }
        }
        Ok(Usage { machine: MachineTime::read()?, nodes })
    }

    /// Returns the error for a process that should run, with the last line of its log.
    fn has_ended(&self, process: &str) -> BoxError {
        let log = inspect::read_end(&self.run.join(process).join(LOG_FILE)).unwrap_or_default();
        let name = process.rsplit('/').next().unwrap_or(process);
        format!("{name} has ended: {}", log.lines().next_back().unwrap_or("no message")).into()
    }
}

/// Makes the kernel kill the process if the supervisor is killed, for example for lack of memory. The kernel watches the
/// thread that starts the process, which is the supervisor's main thread.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn kill_with_parent(command: &mut Command) {
    let request_signal = || Ok(unix::set_parent_process_death_signal(Some(unix::Signal::KILL))?);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(request_signal) };
}

fn is_in(process: &str, cluster: &str) -> bool {
    process.split('/').next() == Some(cluster)
}

fn remove_directory(path: &Path) -> Result<(), BoxError> {
    Ok(if path.exists() { fs::remove_dir_all(path) } else { Ok(()) }?)
}

/// Runs slow work on another thread, so that pings get their responses meanwhile.
async fn blocking<T: Send + 'static>(path: PathBuf, work: fn(&Path) -> Result<T, BoxError>) -> Result<T, BoxError> {
    spawn_blocking(move || work(&path)).await?
}
