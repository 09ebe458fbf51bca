//! Removes a command's temporary files if a signal ends the command.
//!
//! These commands block their thread for minutes, so another thread waits for the signal. They are all safe to end at
//! any point, because they must survive a crash.

use kv_cli::stop::Stop;
use tokio::runtime::Builder;

use crate::error::ServiceError;
use crate::store::disk::remove_temporary_paths;
use crate::telemetry;

/// Lets a request to stop remove the temporary files, and end the process with status 1. Must be called outside a Tokio
/// runtime.
pub(crate) fn clean_up_on_signal() -> Result<(), ServiceError> {
    const FAILED: &str = "cannot start the thread that waits for signals";
    let runtime = Builder::new_current_thread().enable_all().build().map_err(ServiceError::io(FAILED))?;
    let mut stop = {
        let _entered = runtime.enter();
        Stop::listen_in_terminal()?
    };
    let spawned = std::thread::Builder::new().spawn(move || {
        runtime.block_on(stop.requested());
        clean_up_and_exit();
    });
    spawned.map(drop).map_err(ServiceError::io(FAILED))
}

fn clean_up_and_exit() {
    let left: Vec<String> = remove_temporary_paths().iter().map(|path| path.display().to_string()).collect();
    let remedy = if left.is_empty() { String::new() } else { format!("remove {}, and ", left.join(", ")) };
    telemetry::print_last_line(format!("kv-service: interrupted; {remedy}run the command again"));
    std::process::exit(1);
}
