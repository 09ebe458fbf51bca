//! Runs the commands of `docs/operations.md`. Each machine is one shell, with its own network, files and processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::cli::{PROGRAM, run};
use crate::harness::wait_for;
use crate::namespaces::Network;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const NAMES: [&str; 5] = ["node1", "node2", "node3", "node4", "admin"];

/// Without `peers` in its configuration, a node must not take a missing data directory for a new cluster.
const REFUSES_A_MISSING_DIRECTORY: &str = "systemctl stop quorate; mv /var/lib/quorate/data{,.away}
    { runuser -u quorate -- kv-service --config /etc/quorate/quorate.toml 2>&1 || true; } | grep 'missing or blank'
    mv /var/lib/quorate/data{.away,}; systemctl start quorate; ready";

/// What happens after a section of the page: its heading, the machine, and commands that must succeed. `exit` destroys
/// the machine.
const AFTER: &[(&str, &str, &str)] = &[
    ("Back up", "node1", "until ls /var/lib/quorate-backups/*.snap 2>/dev/null; do sleep 0.1; done"),
    ("Back up", "node2", "until ls /var/lib/quorate-backups/*.snap 2>/dev/null; do sleep 0.1; done"),
    ("Back up", "node1", "kv-service snapshot status /var/lib/quorate-backups/*.snap | grep 'keys  *2$'"),
    ("Upgrade, and go back", "admin", "test $(kv-service get greeting) = hello"),
    ("Switch the engine", "admin", "kv-service engine | grep 'era 1'"),
    ("Switch the engine", "node3", "exit"),
    ("Replace a dead node", "admin", "test $(kv-service members | grep -cE '^[124] .*(voter|leader)') = 3"),
    (
        "Replace a dead node",
        "admin",
        "kv-service put greeting again; kv-service get greeting --endpoints node1.example:8001",
    ),
    ("Replace a dead node", "node2", "exit"),
    ("Replace a dead node", "node4", "exit"),
    ("If the majority is lost", "node1", REFUSES_A_MISSING_DIRECTORY),
    ("If the majority is lost", "admin", "test $(kv-service get greeting) = again; kv-service put greeting alone"),
    ("If the majority is lost", "admin", "test $(kv-service get shop/cart --token $token) = 3"),
    ("Restore a backup", "node1", REFUSES_A_MISSING_DIRECTORY),
    ("Restore a backup", "admin", "test $(kv-service get greeting) = hello"),
];

struct Machine {
    /// The first process of its namespace: all others end with it.
    shell: Child,
    log: PathBuf,
}

impl Machine {
    fn start(network: &Network, number: u64, name: &str, directory: &Path) -> Machine {
        let log = directory.join(format!("{name}.log"));
        let output = File::options().create(true).append(true).open(&log).unwrap();
        let mut command = network.command(number, "unshare");
        command.args(["--mount", "--uts", "--pid", "--mount-proc", "--kill-child", "bash"]).env_clear();
        command.envs([("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"), ("NAME", name), ("PROGRAM", PROGRAM)]);
        command.env("MACHINES", directory).env("DEPLOY", format!("{ROOT}/deploy"));
        let shell = command.stdin(Stdio::piped()).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Machine { shell, log }
    }

    /// Every command must succeed.
    async fn run(&mut self, commands: &str) {
        let done = self.log.with_extension("done");
        writeln!(self.shell.stdin.as_ref().unwrap(), "{{\n{commands}\n}} </dev/null\n: >'{}'", done.display()).unwrap();
        wait_for(commands, async || {
            assert_eq!(self.shell.try_wait().unwrap(), None, "{}: {commands}", self.log.display());
            fs::remove_file(&done).ok()
        })
        .await;
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shell.kill().unwrap();
            let log = fs::read_to_string(&self.log).unwrap();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {}\n{}", self.log.display(), lines[lines.len().saturating_sub(15)..].join("\n"));
        }
        // This closes its input first.
        self.shell.wait().unwrap();
    }
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(file)).unwrap()
}

/// The machine and the commands of each step, in order.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let mut steps = Vec::new();
    for section in page.split("\n## ") {
        for block in section.split("```").skip(1).step_by(2) {
            let parts = block.strip_prefix("sh\n# on ").and_then(|block| block.split_once('\n'));
            let (names, commands) = parts.unwrap_or_else(|| panic!("begin this block with '# on MACHINE': {block}"));
            steps.extend(names.split(", ").map(|name| (name, commands)));
        }
        let after = AFTER.iter().filter(|(heading, ..)| section.lines().next() == Some(heading));
        steps.extend(after.map(|(_, name, commands)| (*name, *commands)));
    }
    steps
}

async fn every_command_of_the_page_works() {
    let network = Network::new(NAMES.len() as u64);
    let directory = TempDir::new().unwrap();
    let mut machines = BTreeMap::new();
    for (number, name) in (1..).zip(NAMES) {
        let mut machine = Machine::start(&network, number, name, directory.path());
        machine.run(&format!("source '{ROOT}/kv-service/tests/process/operations/machine.sh'")).await;
        machines.insert(name, machine);
    }
    let page = read("docs/operations.md");
    for (name, commands) in steps(&page) {
        match commands {
            "exit" => drop(machines.remove(name)),
            _ => machines.get_mut(name).unwrap().run(commands).await,
        }
    }
}

#[test]
fn every_block_names_its_machines_and_every_check_has_its_section() {
    let page = read("docs/operations.md");
    assert_eq!(steps(&page).iter().find(|(name, _)| !NAMES.contains(name)), None);
    assert_eq!(AFTER.iter().find(|(heading, ..)| !page.contains(&format!("\n## {heading}\n"))), None);
}

#[test]
fn the_page_on_stability_names_the_formats_of_this_build() {
    let page = read("docs/stability.md");
    for row in [
        format!("| data directories, format {} |", storage_rocks::FORMAT),
        format!("| the protocol between nodes, version {} |", transport_quic::PROTOCOL_VERSION),
        format!("| the native client protocol, version {} |", kv_api::wire::PROTOCOL_VERSION),
    ] {
        assert!(page.contains(&row), "docs/stability.md has no row that begins with {row}");
    }
}

#[test]
fn the_package_lists_its_files_and_starts_nothing() {
    let manifest = read("kv-service/Cargo.toml");
    for place in ["usr/bin/", "usr/share/man/", "usr/share/bash-completion/", "usr/lib/systemd/system/"] {
        assert!(manifest.contains(place), "{place}");
    }
    // With this setting, cargo-deb would add commands that start the units.
    assert!(!manifest.contains("systemd-units"));
    let script = read("deploy/debian/postinst");
    assert!(script.lines().filter(|line| line.contains("systemctl")).all(|line| line.ends_with("daemon-reload")));
}

async fn systemd_accepts_the_units() {
    let directory = TempDir::new().unwrap();
    let units = ["quorate.service", "quorate-backup.service"].map(|name| {
        let unit = directory.path().join(name);
        fs::write(&unit, read(&format!("deploy/{name}")).replace("/usr/bin/kv-service", PROGRAM)).unwrap();
        unit
    });
    let ended = run(Command::new("systemd-analyze").args(["verify", "--man=no"]).args(units));
    // An unknown setting is only a warning.
    assert!(ended.status == Some(0) && !ended.stderr.contains("quorate"), "{ended:?}");
}

with_prerequisites!(needs_namespaces_and_overlays_and_curl, once: [every_command_of_the_page_works]);
with_prerequisites!(needs_systemd, once: [systemd_accepts_the_units]);
