//! `simulator script FILE`: runs a script with every engine, and prints its transcript or writes its page.
//!
//! ```text
//!   exit code  0 the script ran   1 an engine violated an invariant   2 wrong usage or an invalid script
//! ```

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use super::seeds::{Engine, UNUSABLE, report_error, write_page};
use crate::diagram::Page;
use crate::protocol::EngineKind;
use crate::script::{Script, ScriptFile};

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The engine to run [default: each, or switch if the script has a `switch` command]
    #[arg(long, value_enum, ignore_case = true)]
    engine: Option<Engine>,
    #[command(flatten)]
    options: Options,
}

// The arguments that do not depend on the program's engines.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Options {
    /// The script, such as docs/tour/election; docs/scripts.md describes the language
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Write a message diagram of each engine to this HTML file, instead of printing the transcript
    #[arg(long, value_name = "FILE.html")]
    page: Option<PathBuf>,
}

pub fn run(args: Args) -> ExitCode {
    run_engines(&args.options, |file| {
        args.engine.unwrap_or(if file.switches() { Engine::Switch } else { Engine::Each }).kinds()
    })
}

pub(super) fn run_engines(args: &Options, engines_for: impl FnOnce(&ScriptFile) -> Vec<EngineKind>) -> ExitCode {
    // The failure of a command contains the panic's message.
    std::panic::set_hook(Box::new(|_| {}));
    if let Err(error) = super::check_page(args.page.as_deref(), &args.file) {
        return report_error(&error, ExitCode::from(UNUSABLE));
    }
    let file = match ScriptFile::read(&args.file) {
        Ok(file) => file,
        Err(error) => return report_error(&error, ExitCode::from(UNUSABLE)),
    };
    let engines = engines_for(&file);
    match &args.page {
        Some(path) => write_page(Page::of_file(file), &engines, path),
        None => print_transcript(&file, &engines),
    }
}

fn print_transcript(file: &ScriptFile, engines: &[EngineKind]) -> ExitCode {
    let mut script = match Script::of(engines) {
        Ok(script) => script,
        Err(violation) => return report_error(&violation, ExitCode::FAILURE),
    };
    match script.print(file, &mut |text| drop(io::stdout().write_all(text.as_bytes()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err((line, error)) => {
            let code = if error.is_failure() { ExitCode::FAILURE } else { ExitCode::from(UNUSABLE) };
            report_error(&file.error_at(line, &error), code)
        }
    }
}
