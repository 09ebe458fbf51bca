//! Finds the program of the nodes, and runs it apart from the user's own settings and certificates.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_client::TlsFiles;

/// Returns the path of the `kv-service` next to the running program.
///
/// # Errors
/// Fails if the system does not tell the path of the running program.
pub fn service_beside_this_program() -> io::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("kv-service"))
}

/// Returns a command that runs `program` without settings from the environment, and with its development certificates
/// below `directory`.
pub fn program_at(program: &Path, directory: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    command.env("XDG_STATE_HOME", state_home(directory));
    command
}

/// Returns the development certificates that the commands of [`program_at`] create and use.
pub fn certificates(directory: &Path) -> TlsFiles {
    TlsFiles::in_dir(state_home(directory).join("quorate"))
}

fn state_home(directory: &Path) -> PathBuf {
    directory.join("state")
}
