//! The programs that a run starts, and the engine options that they accept.
//!
//! Each engine gets those options of a case that it accepts, so one case can set α for Multi-Paxos and still measure
//! raft-rs. An option without any effect is an error, since the plan would otherwise compare an engine with itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use compare::BoxError;
use serde::{Deserialize, Serialize};

use crate::plan::{Case, PROTOCOL_ONLY, Plan, Subject};

/// Where `scripts/get-etcd` puts etcd.
const ETCD_PATH: &str = "target/etcd/etcd";
/// Where `scripts/get-zookeeper` puts the program of a node, and the load generator.
const ZOOKEEPER_PATH: &str = "target/zookeeper/zookeeper";
const ZOOKEEPER_GENERATOR_PATH: &str = "target/zookeeper/zookeeper-bench";
/// Where `scripts/get-kubernetes` puts the apiserver.
pub(crate) const APISERVER_PATH: &str = "target/kubernetes/bin/kube-apiserver";

/// A program, as the results record it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Program {
    /// The first line of its `--version`.
    pub version: String,
    /// The SHA-256 of its file, in hexadecimal.
    pub digest: String,
}

pub(crate) struct Programs {
    /// The program of the nodes and of the load generator, for subjects that name no other.
    pub default: PathBuf,
    pub all: BTreeMap<PathBuf, Program>,
    /// The options that a node accepts, by program and engine. Only plans with options fill it.
    options: BTreeMap<(PathBuf, String), Vec<Declared>>,
}

/// The output of `engine options --json`.
#[derive(Deserialize)]
struct Listing {
    options: Vec<Declared>,
}

#[derive(Deserialize)]
struct Declared {
    name: String,
    /// The engines that use the option. A node also accepts the options of the engine that it can switch to.
    engines: Vec<String>,
}

impl Programs {
    /// Finds the programs of these plans. Fails if a program cannot be run, or if an option would have no effect.
    pub(crate) fn find<'a>(
        default: PathBuf,
        plans: impl Iterator<Item = (&'a String, &'a Plan)>,
    ) -> Result<Programs, BoxError> {
        let mut programs = Programs { default: default.clone(), all: BTreeMap::new(), options: BTreeMap::new() };
        programs.add(&default, "run 'make compare', which builds it, or give --program")?;
        for (name, plan) in plans {
            programs.add_plan(plan).map_err(|error| format!("{name}: {error}"))?;
        }
        Ok(programs)
    }

    fn add_plan(&mut self, plan: &Plan) -> Result<(), BoxError> {
        if plan.needs_apiserver() {
            self.add(Path::new(APISERVER_PATH), "run scripts/get-kubernetes")?;
        }
        let mut unknown: BTreeSet<&String> = plan.cases.iter().flat_map(|case| case.options.keys()).collect();
        let has_case_options = !unknown.is_empty();
        // Each of these options may belong to other engines than those of the plan.
        unknown.retain(|option| !(plan.protocol_only && PROTOCOL_ONLY.iter().any(|(name, _)| name == option)));
        for subject in &plan.subjects {
            let (path, Subject { name, engine, options, .. }) = (self.path_of(subject).to_owned(), subject);
            let fetch = format!("run scripts/get-{engine}, or set program");
            self.add(&path, if subject.is_engine() { "correct program" } else { &fetch })?;
            let generator = self.generator_of(subject).to_owned();
            self.add(&generator, if subject.generator.is_some() { "correct generator" } else { &fetch })?;
            let has_commands = plan.cases.iter().any(|case| case.command_line && case.measures(name));
            if let Some(missing) = Some(self.command_line_of(subject)).filter(|it| has_commands && !it.exists()) {
                return Err(
                    format!("{} is missing; run ETCD_PROGRAM=etcdctl scripts/get-etcd", missing.display()).into()
                );
            }
            if !subject.is_engine() || (options.is_empty() && !has_case_options) {
                continue;
            }
            let listing = output_of(Command::new(&path).args(["engine", "options", engine, "--json"]))?;
            let declared = serde_json::from_str::<Listing>(&listing)?.options;
            let is_used =
                |option: &&String| declared.iter().any(|it| it.name == **option && it.engines.contains(engine));
            if let Some(option) = options.keys().find(|option| !is_used(option)) {
                let path = path.display();
                return Err(format!(
                    "{engine} does not use the option {option} of \"{name}\"; see '{path} engine options'"
                )
                .into());
            }
            unknown.retain(|option| !is_used(option));
            self.options.insert((path, engine.clone()), declared);
        }
        unknown.first().map_or(Ok(()), |option| {
            let path = self.default.display();
            Err(format!("no engine of the plan has the option {option}; see '{path} engine options'").into())
        })
    }

    fn add(&mut self, path: &Path, remedy: &str) -> Result<(), BoxError> {
        if !self.all.contains_key(path) {
            let failed = |error: BoxError| format!("cannot run {}: {error}; {remedy}", path.display());
            let version = |path| output_of(Command::new(path).arg("--version"));
            let version = path.canonicalize().map_err(BoxError::from).and_then(version).map_err(failed)?;
            let version = version.lines().next().unwrap_or_default().to_owned();
            self.all.insert(path.to_owned(), Program { version, digest: digest(path)? });
        }
        Ok(())
    }

    /// Fails if any program says that it is a development build.
    pub(crate) fn check_release_builds(&self) -> Result<(), BoxError> {
        let found = self.all.iter().find(|(_, program)| program.version.ends_with("development build"));
        found.map_or(Ok(()), |(path, _)| {
            let remedy = "build it with --release, or add --allow-development-build";
            Err(format!("{} is a development build, whose figures would mislead; {remedy}", path.display()).into())
        })
    }

    /// Fails unless the programs of all subjects can simulate.
    pub(crate) fn check_simulation(&self, plan: &Plan) -> Result<(), BoxError> {
        for path in BTreeSet::from_iter(plan.subjects.iter().map(|subject| self.path_of(subject))) {
            if output_of(Command::new(path).args(["simulate", "--help"])).is_ok_and(|text| text.contains("--simulated"))
            {
                continue;
            }
            let path = path.display();
            return Err(
                format!("{path} cannot simulate; use kv-engines, or let its main call kv_simulation::run").into()
            );
        }
        Ok(())
    }

    pub(crate) fn path_of<'a>(&'a self, subject: &'a Subject) -> &'a Path {
        subject.program.as_deref().unwrap_or(match subject {
            _ if subject.is_etcd() => Path::new(ETCD_PATH),
            _ if subject.is_zookeeper() => Path::new(ZOOKEEPER_PATH),
            _ => &self.default,
        })
    }

    /// Returns the program that has the subject's commands.
    pub(crate) fn command_line_of(&self, subject: &Subject) -> PathBuf {
        let path = self.path_of(subject);
        if subject.is_etcd() { path.with_file_name("etcdctl") } else { Path::new(".").join(path) }
    }

    pub(crate) fn generator_of<'a>(&'a self, subject: &'a Subject) -> &'a Path {
        let default = if subject.is_zookeeper() { Path::new(ZOOKEEPER_GENERATOR_PATH) } else { &self.default };
        subject.generator.as_deref().unwrap_or(default)
    }

    /// Returns the programs that measure a plan.
    pub(crate) fn of_plan(&self, plan: &Plan) -> BTreeSet<Program> {
        let paths = plan.subjects.iter().flat_map(|subject| [self.path_of(subject), self.generator_of(subject)]);
        let paths = paths.chain(plan.needs_apiserver().then_some(Path::new(APISERVER_PATH)));
        paths.map(|path| self.all[path].clone()).collect()
    }

    /// Returns the SHA-256 of each file that another machine needs: these programs, and `compare` itself.
    pub(crate) fn digests_with_this(&self) -> io::Result<BTreeMap<PathBuf, String>> {
        let this = std::env::current_exe()?;
        let others = self.all.iter().map(|(path, program)| (path.clone(), program.digest.clone()));
        Ok(others.chain([(this.clone(), digest(&this)?)]).collect())
    }

    /// Returns the flags that set the options of a node. A subject's option overrides the case's option.
    pub(crate) fn option_flags(&self, subject: &Subject, case: &Case) -> Vec<String> {
        let declared = self.options.get(&(self.path_of(subject).to_owned(), subject.engine.clone()));
        let mut options = case.options.clone();
        options.retain(|name, _| declared.is_some_and(|declared| declared.iter().any(|option| option.name == *name)));
        options.extend(subject.options.clone());
        options.iter().map(|(name, value)| format!("--engine-option={name}={value}")).collect()
    }

    /// Returns the commit of the default program's checkout, with `+` if there are uncommitted changes.
    pub(crate) fn commit(&self) -> String {
        let directory = self.default.parent().unwrap_or(Path::new("."));
        let git = |arguments: &[&str]| output_of(Command::new("git").arg("-C").arg(directory).args(arguments));
        let is_clean = git(&["status", "--porcelain", "--untracked-files=no"]).is_ok_and(|text| text.is_empty());
        let commit = git(&["rev-parse", "--short=12", "HEAD"]);
        commit.map_or("unknown".to_owned(), |commit| if is_clean { commit } else { commit + "+" })
    }
}

/// Returns the SHA-256 of a file, in hexadecimal.
pub(crate) fn digest(path: &Path) -> io::Result<String> {
    Ok(shards::sha256(&std::fs::read(path)?))
}

/// Returns the output of a command, or its error output if it fails.
pub(crate) fn output_of(command: &mut Command) -> Result<String, BoxError> {
    let output = command.output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr).into()) }
}
