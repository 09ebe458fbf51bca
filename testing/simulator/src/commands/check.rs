//! `simulator check FILE.jsonl`: checks a recorded history for linearizability.
//!
//! ```text
//!   exit code  0 linearizable   1 not linearizable   2 wrong usage or unreadable history   3 unknown
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use linearizability::{CheckResult, HistoryError, Limits, Model, Operation, check, page, read_history_for};

const NOT_LINEARIZABLE: u8 = 1;
const UNUSABLE: u8 = 2;
const UNKNOWN: u8 = 3;
/// The maximum number of states, which bounds the memory. The time has its own limit.
const STATES_MAX: usize = 5_000_000;

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The history, one JSON object per line:
    /// {"client":3,"op":"put|get|append|delete|cas","key":"k","value":"v","from":"v0","to":"v1","call":ns,"return":ns,"outcome":"ok|fail|unknown"}
    #[arg(value_name = "FILE.jsonl", verbatim_doc_comment)]
    file: PathBuf,
    /// The operations that a key supports
    #[arg(long, value_enum, default_value = "kv")]
    model: Model,
    /// Write a diagram of the history to this HTML file
    #[arg(long, value_name = "FILE.html")]
    page: Option<PathBuf>,
    /// Give up after this time
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    time_limit: u64,
}

pub fn run(args: Args) -> ExitCode {
    match check_file(&args) {
        Ok(code) => ExitCode::from(code),
        Err(message) => {
            let _ = writeln!(io::stderr(), "error: {message}");
            ExitCode::from(UNUSABLE)
        }
    }
}

fn check_file(args: &Args) -> Result<u8, String> {
    super::check_page(args.page.as_deref(), &args.file)?;
    let history = read(&args.file, args.model)?;
    let limits = Limits { states_max: STATES_MAX, time_max: Some(Duration::from_secs(args.time_limit)) };
    let start = Instant::now();
    let verdict = check(&history, args.model, &limits);
    let (code, text) = match &verdict {
        CheckResult::Linearizable => (0, "linearizable".to_string()),
        CheckResult::NotLinearizable(counterexample) => {
            (NOT_LINEARIZABLE, format!("not linearizable\n{}", counterexample.describe(&history)))
        }
        CheckResult::Unknown(reason) => (UNKNOWN, format!("unknown\n{reason}")),
    };
    // If the output is closed, the exit code still tells the verdict.
    let _ = writeln!(io::stdout(), "{}: {text}\n{}", args.file.display(), summary(&history, start.elapsed()));
    if let Some(path) = &args.page {
        draw(path, &history, &verdict, &args.file)?;
    }
    Ok(code)
}

fn read(path: &Path, model: Model) -> Result<Vec<Operation>, String> {
    let shown = path.display();
    let file = File::open(path)
        .map_err(|error| format!("{shown} cannot be opened: {error}; name a file with one JSON object per line"))?;
    read_history_for(model, input::text::decode(file)).map_err(|error: HistoryError| format!("{shown}:{error}"))
}

fn draw(path: &Path, history: &[Operation], verdict: &CheckResult, source: &Path) -> Result<(), String> {
    let shown = path.display();
    let title = format!("History {}", source.display());
    fs::write(path, page(history, verdict, &title))
        .map_err(|error| format!("the page {shown} cannot be written: {error}; name a file in an existing folder"))?;
    let _ = writeln!(io::stdout(), "page: {shown}");
    Ok(())
}

fn summary(history: &[Operation], time: Duration) -> String {
    let clients = history.iter().map(|operation| operation.client).collect::<BTreeSet<_>>().len();
    let keys = history.iter().map(|operation| operation.action.key()).collect::<BTreeSet<_>>().len();
    format!("{} operations by {clients} clients on {keys} keys, in {} ms", history.len(), time.as_millis())
}
