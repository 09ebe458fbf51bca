//! Reaches the hosts of `--hosts` with the system's `ssh`, copies the programs there, and starts their supervisors.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;

use compare::BoxError;
use futures_util::future::{join_all, try_join_all};
use serde::Deserialize;

use super::host::Host;
use super::shell::{Shell, quote};
use crate::programs::Programs;

/// `ssh` must not ask for a password, and must give up on a silent host. The flags of the file come first, and so win.
const SSH_OPTIONS: [&str; 3] = ["-oBatchMode=yes", "-oConnectTimeout=10", "-oServerAliveInterval=3"];

/// The file of `--hosts`. A host is a destination of `ssh`, such as `user@name`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct HostsFile {
    /// The hosts of nodes 1, 2, 3 and so on. If there are more nodes than hosts, the nodes take the hosts in turn.
    nodes: Vec<String>,
    /// A host for each load generator. A generator has one thread, so list a host twice to run two. The generators
    /// share the clients or the rate, and each has its own share of the keys. By default one generator runs on the host
    /// of the node that gets the load.
    #[serde(default)]
    load: Vec<String>,
    /// The IP address of each host's nodes, such as `{ "ada@a.example" = "10.0.0.1" }`. By default it is the address at
    /// which `sshd` accepts the connection.
    #[serde(default)]
    addresses: BTreeMap<String, IpAddr>,
    /// The directory for programs and data on every host: absolute, or relative to the home directory. It decides which
    /// disk is measured.
    #[serde(default = "default_directory")]
    directory: String,
    /// Flags of `ssh`, such as `["-i", "key"]`.
    #[serde(default)]
    ssh_flags: Vec<String>,
}

fn default_directory() -> String {
    "quorate-compare".to_owned()
}

impl HostsFile {
    pub(crate) fn read(path: &Path) -> Result<HostsFile, BoxError> {
        let read = || -> Result<HostsFile, BoxError> {
            let mut file: HostsFile = toml::from_str(&input::text::read_file(path)?)?;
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
        let files = programs.digests_with_this()?;
        let install = async |name: &&String| self.shell(name).install(&files, &self.directory).await;
        let (this, copies) = (std::env::current_exe()?, try_join_all(names.iter().map(install)).await?);
        let hosts = names.iter().zip(addresses).zip(copies).map(|((name, address), copies)| {
            let script = format!("cd {} && exec {} --supervise .", quote(&self.directory), quote(&copies[&this]));
            Host::start(name, address?, copies, self.shell(name).command(&script))
        });
        hosts.collect()
    }

    async fn address_of(&self, name: &str) -> Result<IpAddr, BoxError> {
        let output = self.shell(name).run("echo $SSH_CONNECTION", Stdio::null()).await;
        let output = output.map_err(|error| format!("cannot reach {name}: {error}"))?;
        // The variable has the client's address and port, and then the server's.
        let (address, rest) = (output.split(' ').nth(2).and_then(|it| it.parse().ok()), output.lines().nth(1));
        if rest.is_some() {
            return Err(format!("the shell of {name} prints text when it starts; make it silent").into());
        }
        let address = self.addresses.get(name).copied().or(address).filter(|address| !address.is_loopback());
        Ok(address.ok_or(format!("{name} has no address that other hosts can reach; set one in addresses"))?)
    }

    fn shell(&self, name: &str) -> Shell {
        let flags = self.ssh_flags.iter().map(String::as_str);
        Shell::new(name, "ssh", flags.chain(SSH_OPTIONS).chain(["-T", "--", name]))
    }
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
}
