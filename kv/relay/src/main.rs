use std::process::ExitCode;

use clap::Parser;
use kv_relay::cli::{self, Cli};

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("kv-relay: cannot start the runtime: {error}; fix the cause and retry");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(cli::execute(cli.command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kv-relay: {error}");
            ExitCode::from(error.exit_status())
        }
    }
}
