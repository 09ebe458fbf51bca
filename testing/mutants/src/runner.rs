//! Runs the simulator and its scenarios with one active mutant at a time, until one of them fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::BufReader;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Mutex;
use std::thread;

use cargo_metadata::Message;
use cargo_metadata::diagnostic::DiagnosticLevel;

use crate::Result;
use crate::catalogue::{Engine, FoundBy, Mutant};
use crate::seeds::Seeds;

/// The number of seeds within which random schedules must find a mutant.
const SEEDS_MAX: u64 = 1000;
/// The same for the profile `service`. The long tests run this many of its seeds.
const SERVICE_SEEDS_MAX: u64 = 40;

/// Changes to the profile `dev`. With stored seeds, the copy runs for less time than it compiles.
const PACKAGE_SETTINGS: [&str; 16] = [
    "simulator.opt-level='s'",
    "simulator.codegen-units=1",
    "quorate-engine-core.opt-level='s'",
    "quorate-replica.opt-level='s'",
    "kv-core.opt-level=0",
    "kv-server.opt-level=0",
    "etcd-api.opt-level=0",
    "etcd-proto.opt-level=0",
    "kv-client.opt-level=0",
    "kv-cli.opt-level=0",
    "kv-relay.opt-level=0",
    "quorate.opt-level=0",
    "kit-simulator.opt-level=0",
    "quorate-storage-rocks.opt-level=0",
    "service-simulator.opt-level=0",
    "quorate-transport-quic.opt-level=0",
];

/// The simulator and its scenarios, with all mutants.
pub(crate) struct Programs {
    simulator: PathBuf,
    scenarios: PathBuf,
    /// The unit tests of `kv-core`, if a search needs them.
    core_tests: Option<PathBuf>,
    /// The tests of `engine-quepaxa`, if a search needs them.
    quepaxa_tests: Option<PathBuf>,
    /// The tests of `service-simulator`, if a search needs them.
    node_tests: Option<PathBuf>,
    /// The service simulator, if a search needs it.
    service_simulator: Option<PathBuf>,
    /// The simulator with the protocols of the kit, if a search needs it.
    kit_simulator: Option<PathBuf>,
    /// The commands that have passed without a mutant. Several mutants share a seed or a scenario.
    passed: Mutex<BTreeSet<String>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Search<'a> {
    pub(crate) mutant: &'a Mutant,
    pub(crate) engine: Engine,
    pub(crate) by: By<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By<'a> {
    Seeds,
    ServiceSeeds,
    NodeSeeds,
    Scenario(&'a str),
    /// Random schedules, checked only by the clients' history.
    Clients,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// The stored seed if it fails, and otherwise the first seed that fails.
    Seed {
        seed: u64,
        broken: String,
    },
    Scenario(String),
}

/// A search, and what has found its mutant.
pub(crate) type Outcome<'a> = (Search<'a>, Result<Option<Found>>);

impl fmt::Display for Search<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = if self.by == By::Clients { ", by clients alone" } else { "" };
        write!(f, "{} in {}{by}", self.mutant.name, self.engine)
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Found::Seed { seed, broken } => write!(f, "seed {seed}: {broken}"),
            Found::Scenario(name) => f.write_str(name),
        }
    }
}

/// Returns all searches for a mutant.
pub(crate) fn searches(mutant: &Mutant) -> impl Iterator<Item = Search<'_>> {
    let found = mutant.found_by.iter().map(|(engine, by)| match by {
        FoundBy::Seeds => (*engine, By::Seeds),
        FoundBy::ServiceSeeds => (*engine, By::ServiceSeeds),
        FoundBy::NodeSeeds => (*engine, By::NodeSeeds),
        FoundBy::Scenario(name) => (*engine, By::Scenario(name)),
    });
    let seen = mutant.seen_by_clients.iter().map(|engine| (*engine, By::Clients));
    found.chain(seen).map(move |(engine, by)| Search { mutant, engine, by })
}

impl Programs {
    /// Compiles the copy. It shares the compiled dependencies in `target` with the workspace.
    pub(crate) fn build(copy: &Path, target: &Path, searches: &[Search<'_>]) -> Result<Programs> {
        let needs = |engine| searches.iter().any(|search| search.engine == engine);
        let mut targets = vec!["--bin=simulator", "--test=scenarios"];
        targets.extend(needs(Engine::Core).then_some("--test=core_tests"));
        targets.extend(needs(Engine::QuepaxaRules).then_some("--test=quepaxa"));
        targets.extend(needs(Engine::Nodes).then_some("--test=service"));
        targets.extend(searches.iter().any(|search| search.by == By::NodeSeeds).then_some("--bin=service-simulator"));
        targets.extend(searches.iter().any(|search| search.engine.is_of_kit()).then_some("--bin=kit-simulator"));
        let mut built = build_targets(copy, target, &targets)?;
        let (simulator, scenarios) =
            built.remove("simulator").zip(built.remove("scenarios")).ok_or("cargo has built no simulator")?;
        let (core_tests, quepaxa_tests) = (built.remove("core_tests"), built.remove("quepaxa"));
        Ok(Programs {
            simulator,
            scenarios,
            core_tests,
            quepaxa_tests,
            node_tests: built.remove("service"),
            service_simulator: built.remove("service-simulator"),
            kit_simulator: built.remove("kit-simulator"),
            passed: Mutex::default(),
        })
    }

    /// Runs until something fails. Returns `None` if nothing does: the mutant is not found.
    fn run(&self, search: &Search<'_>, stored_seed: Option<u64>) -> Result<Option<Found>> {
        let all = match search.by {
            By::Scenario(name) => return self.play(&search.mutant.name, search.engine, name),
            By::NodeSeeds | By::Seeds | By::Clients => 1..=SEEDS_MAX,
            By::ServiceSeeds => 1..=SERVICE_SEEDS_MAX,
        };
        let stored = stored_seed.filter(|seed| all.contains(seed)).map(|seed| seed..=seed);
        for seeds in stored.into_iter().chain([all]) {
            if let Some((seed, broken)) = first_failure(self.simulator(search, seeds)?, &search.mutant.name)? {
                self.check_without_mutant(self.simulator(search, seed..=seed)?)?;
                return Ok(Some(Found::Seed { seed, broken }));
            }
        }
        Ok(None)
    }

    /// Checks that a seed or a scenario passes without a mutant. Its failure would otherwise prove nothing.
    fn check_without_mutant(&self, mut command: Command) -> Result<()> {
        let key = format!("{:?}", command.env_remove("MUTANT"));
        if !self.passed.lock().is_ok_and(|passed| passed.contains(&key)) {
            if !command.output()?.status.success() {
                return Err(format!("{key} fails without any mutant; correct it first").into());
            }
            self.passed.lock().map_err(|_| "another search has panicked")?.insert(key);
        }
        Ok(())
    }

    /// Returns the command that runs these seeds until one fails.
    fn simulator(&self, search: &Search<'_>, seeds: RangeInclusive<u64>) -> Result<Command> {
        let (program, mode) = match search.by {
            By::NodeSeeds => {
                (self.service_simulator.as_ref().ok_or("cargo has built no service simulator")?, "--first-failure")
            }
            _ if search.engine.is_of_kit() => {
                (self.kit_simulator.as_ref().ok_or("cargo has built no kit-simulator")?, "first-failure")
            }
            _ => (&self.simulator, "first-failure"),
        };
        let mut simulator = Command::new(program);
        let engine = match search.engine {
            Engine::Raft => "raft",
            Engine::Paxos => "paxos",
            Engine::Quepaxa => "quepaxa",
            Engine::Switch => "switch",
            Engine::Plain => "plain",
            Engine::Mencius => "mencius",
            Engine::Fast => "fast",
            Engine::Pigpaxos => "pigpaxos",
            engine @ (Engine::Core | Engine::Nodes | Engine::QuepaxaRules) => {
                return Err(format!("the simulator has no seeds for {engine}; name a test in `found_by`").into());
            }
        };
        simulator.args([mode, "--engine", engine]);
        simulator.arg(format!("--seeds={}..{}", seeds.start(), seeds.end() + 1));
        if search.by == By::Clients {
            let profile = search.mutant.clients_profile.get(&search.engine);
            simulator.arg("--clients-alone").args(profile.map(|name| format!("--profile={name}")));
        }
        simulator.args((search.by == By::ServiceSeeds).then_some("--profile=service"));
        Ok(simulator)
    }

    /// Runs a scenario, which must pass without the mutant.
    fn play(&self, mutant: &str, engine: Engine, name: &str) -> Result<Option<Found>> {
        let (program, prefix) = match engine {
            Engine::Raft => (&self.scenarios, "raft::"),
            Engine::Paxos => (&self.scenarios, "multi_paxos::"),
            Engine::Quepaxa => (&self.scenarios, ""),
            Engine::QuepaxaRules => {
                (self.quepaxa_tests.as_ref().ok_or("cargo has not built the tests of QuePaxa")?, "")
            }
            Engine::Nodes => (self.node_tests.as_ref().ok_or("cargo has not built the tests of whole nodes")?, ""),
            Engine::Switch => (&self.scenarios, "switch::"),
            Engine::Plain | Engine::Mencius | Engine::Fast | Engine::Pigpaxos => {
                return Err(format!("{engine} has no scenarios; use \"seeds\" in `found_by`").into());
            }
            Engine::Core => (self.core_tests.as_ref().ok_or("cargo has not built the tests of kv-core")?, "tests::"),
        };
        let mut scenarios = Command::new(program);
        scenarios.arg("--include-ignored").arg(format!("{prefix}{name}"));
        let output = run(&mut scenarios, mutant)?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        if !stdout.contains("running 1 test\n") {
            let what = format!("mutant {mutant}: no single scenario is named {prefix}{name}; correct `found_by`");
            return Err(what.into());
        }
        if output.status.success() {
            return Ok(None);
        }
        self.check_without_mutant(scenarios)?;
        Ok(Some(Found::Scenario(name.to_owned())))
    }
}

/// Builds the program whose traces `spec/traces` checks.
pub(crate) fn build_traces(copy: &Path, target: &Path) -> Result<PathBuf> {
    let mut built = build_targets(copy, target, &["--test=traces_program"])?;
    Ok(built.remove("traces").ok_or("cargo has built no program `traces`")?)
}

/// Builds the targets that these flags of Cargo select, and returns the executables by name. One target must be a test, so that
/// the dependencies have the features of `make test`.
fn build_targets(copy: &Path, target: &Path, flags: &[&str]) -> Result<BTreeMap<String, PathBuf>> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` describes this package in the environment, and the build script of ring 0.17 depends on these variables.
    // With them, ring and everything that uses it would be compiled again, here and then in the next ordinary build.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    let mut build = cargo
        // With fewer packages the dependencies would have other features than in `make test`, and be compiled again.
        .args(["build", "--workspace"])
        .args(flags)
        .args(PACKAGE_SETTINGS.map(|setting| format!("--config=profile.dev.package.{setting}")))
        .arg("--message-format=json")
        .current_dir(copy)
        // The large crates have one codegen unit, so an edit compiles them again anyway.
        .env("CARGO_INCREMENTAL", "0")
        // Only intermediate files are shared, so that the copy's programs do not replace the real ones.
        .env("CARGO_BUILD_BUILD_DIR", target)
        .env("CARGO_TARGET_DIR", copy.with_file_name("programs"))
        .stdout(Stdio::piped())
        .spawn()?;
    let mut programs = BTreeMap::new();
    let output = build.stdout.take().ok_or("cargo has no output")?;
    for message in Message::parse_stream(BufReader::new(output)) {
        match message? {
            Message::CompilerMessage(compiler) if compiler.message.level == DiagnosticLevel::Error => {
                eprintln!("{}", compiler.message.rendered.unwrap_or(compiler.message.message));
            }
            Message::CompilerArtifact(built) => {
                programs.extend(built.executable.map(|path| (built.target.name, path.into())))
            }
            _ => {}
        }
    }
    if !build.wait()?.success() {
        let what = "the workspace does not compile with the mutants. If it does without them, the code above names the \
                        mutant whose edit no longer fits: correct it in testing/mutants/catalogue";
        return Err(what.into());
    }
    Ok(programs)
}

fn run(program: &mut Command, mutant: &str) -> Result<Output> {
    // Printing the backtrace of the expected failure would take longer than most scenarios.
    Ok(program.env("MUTANT", mutant).env("RUST_BACKTRACE", "0").output()?)
}

/// Returns the first seed that fails with the mutant, and the message.
fn first_failure(mut simulator: Command, mutant: &str) -> Result<Option<(u64, String)>> {
    let output = run(&mut simulator, mutant)?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    if stdout.is_empty() && output.status.success() {
        return Ok(None);
    }
    let first_line = stdout.lines().next().unwrap_or_default();
    match first_line
        .trim_start_matches("seed ")
        .split_once(": ")
        .and_then(|(seed, what)| Some((seed.parse().ok()?, what.to_owned())))
    {
        Some(failure) => Ok(Some(failure)),
        None => Err(format!("{simulator:?} says: {stdout}{}", String::from_utf8_lossy(&output.stderr)).into()),
    }
}

/// Runs all searches, one per core at a time. Prints each result when it is known, and returns them in order.
pub(crate) fn run_all<'a>(programs: &Programs, searches: &[Search<'a>], seeds: &Seeds) -> Vec<Outcome<'a>> {
    let waiting = Mutex::new(searches.iter().cloned().enumerate());
    let next = || waiting.lock().ok()?.next();
    let work = || {
        let mut done = Vec::new();
        while let Some((place, search)) = next() {
            let outcome = programs.run(&search, seeds.of(&search));
            match &outcome {
                Ok(Some(found)) => println!("{search}: {found}"),
                Ok(None) => println!("{search}: NOT FOUND"),
                Err(error) => println!("{search}: {error}"),
            }
            done.push((place, (search, outcome)));
        }
        done
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let mut done: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().filter_map(|worker| worker.join().ok()).flatten().collect()
    });
    done.sort_by_key(|(place, _)| *place);
    done.into_iter().map(|(_, outcome)| outcome).collect()
}
