//! Several machines on one switch, made of Linux network namespaces. Needs root and iproute2.
//!
//! Machine `i` has the interface `eth0` with the address `10.77.0.i` and the name `node{i}.example`. The namespaces have no
//! names and no link to the real network. Each ends with its last process, so nothing is left to clean up.

use std::ffi::OsStr;
use std::io::Read;
use std::process::{Child, Command, Stdio};

use tempfile::NamedTempFile;

use crate::cli::run;

/// The number of the namespace with the switch.
const SWITCH: u64 = 0;

pub struct Network {
    /// One process in each namespace. It ends when its input does.
    holders: Vec<Child>,
    /// `/etc/hosts` of all machines.
    hosts: NamedTempFile,
}

impl Network {
    /// Creates the machines 1 to `machines`.
    pub fn new(machines: u64) -> Network {
        let network =
            Network { holders: (0..=machines).map(|_| holder()).collect(), hosts: NamedTempFile::new().unwrap() };
        network.ip(SWITCH, "link add name br0 up type bridge");
        let mut hosts = Vec::new();
        for machine in 1..=machines {
            let pid = network.pid(machine);
            network
                .ip(SWITCH, &format!("link add name port{machine} up master br0 type veth peer name eth0 netns {pid}"));
            network.ip(machine, &format!("address add 10.77.0.{machine}/24 dev eth0"));
            network.ip(machine, "link set eth0 up");
            network.ip(machine, "link set lo up");
            hosts.push(format!("10.77.0.{machine} node{machine}.example"));
        }
        network.set_hosts(&hosts.join("\n"));
        network
    }

    /// Replaces `/etc/hosts`, also for running processes. `localhost` is always known.
    pub fn set_hosts(&self, lines: &str) {
        std::fs::write(self.hosts.path(), format!("127.0.0.1 localhost\n{lines}\n")).unwrap();
    }

    /// A command on this machine. The child's process id is that of `program`.
    pub fn command(&self, machine: u64, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.pid(machine), "unshare", "--mount", "sh", "-c"]);
        command.arg(r#"mount --bind "$0" /etc/hosts && exec "$@""#).arg(self.hosts.path()).arg(program);
        // The C library then returns all addresses of a name in /etc/hosts.
        command.env("RESOLV_MULTI", "on");
        command
    }

    /// The same program, arguments, environment and directory on this machine.
    pub fn enter(&self, machine: u64, outside: &Command) -> Command {
        let mut command = self.command(machine, outside.get_program());
        command.args(outside.get_args());
        for (name, value) in outside.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(directory) = outside.get_current_dir() {
            command.current_dir(directory);
        }
        command
    }

    /// Runs `ip` on this machine, for example with `link set eth0 down`.
    #[track_caller]
    pub fn ip(&self, machine: u64, arguments: &str) {
        run(Command::new("nsenter").args(["--net", "--target", &self.pid(machine), "ip"]).args(arguments.split(' ')))
            .ok();
    }

    fn pid(&self, machine: u64) -> String {
        self.holders[machine as usize].id().to_string()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            // This closes its input first.
            holder.wait().unwrap();
        }
    }
}

/// Returns once the process is in its new namespace.
fn holder() -> Child {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    child
}
