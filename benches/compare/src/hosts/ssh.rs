//! Reaches the hosts of `--hosts` with the system's `ssh`, copies the programs there, and starts their supervisors.
//!
//! A copy lies in `programs/HASH` below the hosts' directory, so a later run copies only what has changed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use compare::BoxError;
use futures_util::future::{join_all, try_join_all};
use serde::Deserialize;
use tokio::process::Command;

use super::host::Host;
use crate::programs::{Programs, digest};

/// `ssh` must not ask for a password, and must give up on a silent host. The flags of the file come first, and so win.
const SSH_OPTIONS: [&str; 3] = ["-oBatchMode=yes", "-oConnectTimeout=10", "-oServerAliveInterval=3"];

/// The file of `--hosts`. A host is a destination of `ssh`, such as `user@name`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HostsFile {
    nodes: Vec<String>,
    /// The hosts of the load generators. Each entry starts one generator.
    #[serde(default)]
    load: Vec<String>,
    /// The address of a host's nodes, if it is not the address at which `ssh` reaches the host.
    #[serde(default)]
    addresses: BTreeMap<String, IpAddr>,
    /// The directory for programs and data on every host: absolute, or relative to the home directory.
    #[serde(default = "default_directory")]
    directory: String,
    #[serde(default)]
    ssh_flags: Vec<String>,
}

fn default_directory() -> String {
    "quorate-compare".to_owned()
}

impl HostsFile {
    pub(crate) fn read(path: &Path) -> Result<HostsFile, BoxError> {
        let read = || -> Result<HostsFile, BoxError> {
            let mut file: HostsFile = toml::from_str(&fs::read_to_string(path)?)?;
            // The path is quoted for the shell, and ssh starts in the home directory anyway.
            if let Some(relative) = file.directory.strip_prefix("~/") {
                file.directory = format!("./{relative}");
            }
            if file.nodes.is_empty() {
                return Err("there is no host; list them in nodes".into());
            }
            match file.addresses.keys().find(|name| !file.names().contains(name)) {
                Some(name) => Err(format!("{name} has an address, but is not a host; add it to nodes").into()),
                None => Ok(file),
            }
        };
        read().map_err(|error| format!("{}: {error}", path.display()).into())
    }

    pub(super) fn placement(&self) -> String {
        let HostsFile { nodes, load, addresses, directory, .. } = self;
        format!("nodes {nodes:?}, load {load:?}, addresses {addresses:?}, directory {directory}")
    }

    /// Returns each host once.
    fn names(&self) -> Vec<&String> {
        let mut names = Vec::new();
        for name in self.nodes.iter().chain(&self.load) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Returns where the hosts of the nodes and of the load are in the result of [`HostsFile::connect`].
    pub(super) fn positions(&self) -> (Vec<usize>, Vec<usize>) {
        let names = self.names();
        let of = |list: &[String]| list.iter().filter_map(|name| names.iter().position(|it| *it == name)).collect();
        (of(&self.nodes), of(&self.load))
    }

    /// Starts a supervisor on each host. If hosts cannot be reached, names them all, and changes nothing on any host.
    pub(super) async fn connect(&self, programs: &Programs) -> Result<Vec<Host>, BoxError> {
        let names = self.names();
        let addresses = join_all(names.iter().map(|name| self.address_of(name))).await;
        let problems: Vec<String> = addresses.iter().filter_map(|it| Some(it.as_ref().err()?.to_string())).collect();
        if !problems.is_empty() {
            return Err(format!("{}\nnothing was measured; correct the file of --hosts", problems.join("\n")).into());
        }
        let this = std::env::current_exe()?;
        let mut files = BTreeMap::from([(this.clone(), digest(&this)?)]);
        files.extend(programs.all.iter().map(|(path, program)| (path.clone(), program.digest.clone())));
        let copies = try_join_all(names.iter().map(|name| self.copy_all(name, &files))).await?;
        let hosts = names.iter().zip(addresses).zip(copies).map(|((name, address), copies)| {
            let script = format!("cd {} && exec {} --supervise .", quote(&self.directory), quote(&copies[&this]));
            Host::start(name, address?, copies, self.ssh(name, &script))
        });
        hosts.collect()
    }

    async fn address_of(&self, name: &str) -> Result<IpAddr, BoxError> {
        let output = self.run(name, "echo $SSH_CONNECTION", Stdio::null()).await;
        let output = output.map_err(|error| format!("cannot reach {name}: {error}"))?;
        // The variable has the client's address and port, and then the server's.
        let (address, rest) = (output.split(' ').nth(2).and_then(|it| it.parse().ok()), output.lines().nth(1));
        if rest.is_some() {
            return Err(format!("the shell of {name} prints text when it starts; make it silent").into());
        }
        let address = self.addresses.get(name).copied().or(address).filter(|address| !address.is_loopback());
        Ok(address.ok_or(format!("{name} has no address that other hosts can reach; set one in addresses"))?)
    }

    /// Copies the files that the host lacks, and returns the path of each copy within the hosts' directory.
    async fn copy_all(
        &self,
        name: &str,
        files: &BTreeMap<PathBuf, String>,
    ) -> Result<BTreeMap<PathBuf, PathBuf>, BoxError> {
        let mut copies = BTreeMap::new();
        for (path, digest) in files {
            let copy = Path::new("programs").join(digest).join(path.file_name().unwrap_or_default());
            let failed = |error| format!("cannot install {} on {name}: {error}", path.display());
            self.copy(name, path, &Path::new(&self.directory).join(&copy), digest).await.map_err(failed)?;
            copies.insert(path.clone(), copy);
        }
        Ok(copies)
    }

    async fn copy(&self, name: &str, source: &Path, copy: &Path, digest: &str) -> Result<(), BoxError> {
        let (directory, copy) = (quote(copy.parent().unwrap_or(copy)), quote(copy));
        let hash = format!("sha256sum <{copy}");
        if self.run(name, &format!("! test -e {copy} || {hash}"), Stdio::null()).await?.starts_with(digest) {
            return Ok(());
        }
        eprintln!("copying {} to {name}", source.display());
        // Hosts may share a file system, and then write the same copy at the same time.
        let partial = format!("{copy}.{:016x}", rand::random::<u64>());
        // An interrupted transfer looks like the end of the file, so only the hash shows that a copy is complete.
        let script = format!(
            "mkdir -p {directory} && cat >{partial} && sha256sum <{partial} | grep -q ^{digest} && chmod +x {partial} && \
             mv {partial} {copy} || {{ rm -f {partial}; echo 'the copy is incomplete; repeat the command' >&2; exit 1; }}"
        );
        self.run(name, &script, File::open(source)?.into()).await?;
        Ok(())
    }

    /// Runs a script in the host's shell, and returns its output.
    async fn run(&self, name: &str, script: &str, input: Stdio) -> Result<String, BoxError> {
        let output = self.ssh(name, script).stdin(input).kill_on_drop(true).output().await;
        let output = output.map_err(|error| format!("cannot run ssh: {error}; install OpenSSH's client"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr).into()) }
    }

    fn ssh(&self, name: &str, script: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(&self.ssh_flags).args(SSH_OPTIONS).args(["-T", "--", name, script]);
        command
    }
}

/// Returns a path as one word of a POSIX shell.
fn quote(path: impl AsRef<Path>) -> String {
    format!("'{}'", path.as_ref().to_string_lossy().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_host_that_is_listed_several_times_has_one_supervisor() {
        let file: HostsFile = toml::from_str("nodes = ['a', 'b', 'a']\nload = ['c', 'c', 'b']").unwrap();
        assert_eq!(file.positions(), (vec![0, 1, 0], vec![2, 2, 1]));
    }

    #[test]
    fn a_shell_reads_a_quoted_path_as_it_is() {
        let path = "it's a $HOME; `path`";
        let output = std::process::Command::new("sh").arg("-c").arg(format!("printf %s {}", quote(path))).output();
        assert_eq!(output.unwrap().stdout, path.as_bytes());
    }
}
