//! Restarts a node that has found damage in its tables while it ran, so that its next start repairs them. A
//! [pod](crate::pods) restarts in the same way when it needs another identity.
//!
//! The process replaces itself by the same program with the same arguments. It keeps its process id, so it needs no
//! supervisor, and nothing that was read from the damaged tables stays in memory.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::store;

/// A run that began with marked tables must last this long to be restarted. Otherwise a node whose repair fails, or
/// whose disk damages the new tables too, would restart in a tight loop.
const UPTIME_MIN: Duration = Duration::from_secs(60);

static IS_STOP_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static IS_RESTARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Lets a request to stop prevent a restart. No task listens for signals while a failed node shuts down, so the new
/// process would otherwise keep running.
pub(crate) fn cancel_on_stop_signals() -> Result<(), ServiceError> {
    let register = |signal| {
        flag::register(signal, IS_STOP_REQUESTED.clone())?;
        flag::register_conditional_shutdown(signal, 1, IS_RESTARTING.clone()).map(drop)
    };
    [SIGINT, SIGTERM].into_iter().try_for_each(register).map_err(ServiceError::io("cannot listen for signals"))
}

/// One run of a node.
pub(crate) struct Run {
    /// `None` for a store in memory.
    data_dir: Option<PathBuf>,
    began: Instant,
    began_with_marked_tables: bool,
}

impl Run {
    pub(crate) fn begin(config: &NodeConfig) -> Run {
        let data_dir = (!config.store.is_volatile()).then(|| config.data_dir.clone());
        let began_with_marked_tables = data_dir.as_deref().is_some_and(store::has_marked_tables);
        Run { data_dir, began: Instant::now(), began_with_marked_tables }
    }

    /// Converts the error that has ended the run to [`ServiceError::Restart`] if a restart can repair the node.
    pub(crate) fn failed(&self, error: ServiceError) -> ServiceError {
        let is_marked = self.data_dir.as_deref().is_some_and(store::has_marked_tables);
        if !is_marked || (self.began_with_marked_tables && self.began.elapsed() < UPTIME_MIN) {
            return error;
        }
        tracing::warn!(%error, "restarting to repair the tables");
        ServiceError::Restart("the tables need a repair")
    }
}

/// Replaces this process if the error asks for a restart. Otherwise, or if that fails, returns the error to report.
pub(crate) fn if_requested(error: ServiceError, arguments: &[OsString]) -> ServiceError {
    let (ServiceError::Restart(_), [name, rest @ ..]) = (&error, arguments) else { return error };
    IS_RESTARTING.store(true, Ordering::SeqCst);
    if IS_STOP_REQUESTED.load(Ordering::SeqCst) {
        return error;
    }
    let source = Command::new(program(std::env::current_exe().ok())).arg0(name).args(rest).exec();
    ServiceError::Failed(format!("the node cannot restart itself ({source}): {error}"))
}

/// Returns a path to the running program, even if its file was replaced, so that a repair never becomes an upgrade.
/// The file's own path is preferred, because the process is named after it.
fn program(file: Option<PathBuf>) -> PathBuf {
    // Linux appends " (deleted)" to the path of a replaced file.
    file.filter(|file| file.exists()).unwrap_or_else(|| PathBuf::from("/proc/self/exe"))
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_running_program_is_found_after_its_file_was_replaced() {
        let file = std::env::current_exe().unwrap();
        assert_eq!(program(Some(file.clone())), file);
        let replaced = PathBuf::from(format!("{} (deleted)", file.display()));
        assert_eq!(program(Some(replaced)).canonicalize().unwrap(), file);
    }
}
