//! The allowed dependencies of each crate. They keep everything but the protocol the same for all engines.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

/// A crate, the workspace crates that it may depend on, and the crates that must not be among its direct or indirect
/// dependencies (except in tests).
const CRATES: &[(&str, &[&str], &[&str])] = &[
    ("consensus-api", &[], &["tokio", "rocksdb", "quinn", "rand"]),
    ("engine-core", &["consensus-api"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("testkit", &["consensus-api", "engine-core"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("engine-raft", &["consensus-api", "engine-core"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("engine-multipaxos", &["consensus-api", "engine-core"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("engine-quepaxa", &["consensus-api", "engine-core"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("engine-fixed", &["consensus-api", "engine-core"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("engine-kit", &["consensus-api", "engine-core"], &["tokio", "rocksdb", "quinn", "rand"]),
    // Shows that the kit is all that a protocol needs.
    ("kit-engines", &["engine-kit"], &["tokio", "rocksdb", "quinn", "rand"]),
    ("kit-simulator", &["engine-kit", "kit-engines", "simulator"], &["rocksdb", "quinn"]),
    // raft-rs links `rand`. The conformance suite checks that the seed alone decides.
    ("engine-raft-rs", &["consensus-api", "engine-core", "simulator"], &["tokio", "rocksdb", "quinn", "simulator"]),
    (
        "engine-omnipaxos",
        &["consensus-api", "engine-core", "simulator"],
        &["tokio", "rocksdb", "quinn", "rand", "simulator"],
    ),
    // `make cluster` builds it.
    ("kv-examples", &["kv-client"], &["rocksdb", "raft", "omnipaxos"]),
    // Compiles within a minute, because many users compile it first.
    ("examples", &["consensus-api", "engine-raft", "engine-multipaxos", "replica", "memory"], &["rocksdb", "quinn"]),
    ("storage-rocks", &["consensus-api", "power-loss"], &["power-loss"]),
    ("runtime", &["consensus-api"], &["rocksdb", "quinn", "hyper", "rand"]),
    ("input", &[], &["tokio", "rocksdb", "quinn", "rand"]),
    ("kv-hyper", &["runtime"], &["rocksdb", "quinn"]),
    ("memory", &["consensus-api"], &["rocksdb", "quinn"]),
    ("transport-quic", &["consensus-api"], &["rocksdb"]),
    ("replica", &["runtime", "consensus-api", "memory"], &["rocksdb", "quinn", "kv-machine", "memory"]),
    ("metrics", &["consensus-api", "replica", "transport-quic"], &["rocksdb"]),
    (
        "quorate",
        &[
            "runtime",
            "metrics",
            "consensus-api",
            "engine-core",
            "engine-raft",
            "engine-multipaxos",
            "engine-quepaxa",
            "replica",
            "memory",
            "storage-rocks",
            "transport-quic",
        ],
        &["kv-api", "axum", "hyper", "tikv-jemallocator"],
    ),
    // Shows that one dependency is enough.
    ("embedding", &["quorate"], &["kv-api", "axum", "hyper", "tikv-jemallocator"]),
    ("kv-api", &["consensus-api"], &["tokio", "rocksdb", "quinn"]),
    ("kv-machine", &["consensus-api", "kv-api", "memory"], &["tokio", "rocksdb", "quinn", "memory"]),
    ("kv-client", &["runtime", "kv-hyper", "consensus-api", "kv-api"], &["rocksdb", "quinn", "axum", "kv-machine"]),
    ("etcd-proto", &[], &["rocksdb", "quinn", "axum", "hyper"]),
    // The core knows no client protocol and no store. Front ends do not know each other.
    (
        "kv-core",
        &["runtime", "consensus-api", "kv-api", "kv-machine", "replica", "memory", "metrics", "transport-quic"],
        &["rocksdb", "axum", "hyper", "tonic", "kv-client"],
    ),
    (
        "kv-server",
        &[
            "runtime",
            "kv-hyper",
            "consensus-api",
            "kv-api",
            "kv-client",
            "kv-core",
            "kv-machine",
            "replica",
            "transport-quic",
        ],
        &["rocksdb", "tonic", "etcd-api", "kv-client"],
    ),
    (
        "etcd-api",
        &["runtime", "kv-hyper", "consensus-api", "etcd-proto", "kv-api", "kv-core", "kv-machine", "transport-quic"],
        &["rocksdb", "axum", "kv-server", "kv-client"],
    ),
    (
        "kv-cli",
        &[
            "runtime",
            "consensus-api",
            "etcd-proto",
            "kv-api",
            "kv-client",
            "linearizability",
            "transport-quic",
            "kv-relay",
        ],
        &["rocksdb", "axum", "kv-core", "kv-machine"],
    ),
    ("kv-allocator", &[], &["tokio", "rocksdb", "quinn"]),
    ("kv-relay", &["runtime"], &["rocksdb", "quinn"]),
    ("power-loss", &[], &["tokio", "rocksdb", "quinn"]),
    ("linearizability", &["consensus-api"], &["tokio", "rocksdb", "quinn"]),
    // It knows the service only as a program. `power-loss` would replace `write` and `fsync` in the benchmarks.
    (
        "local-cluster",
        &["consensus-api", "etcd-proto", "kv-api", "kv-client", "linearizability", "kv-relay"],
        &["rocksdb", "kv-service", "kv-machine", "etcd-api", "power-loss"],
    ),
    // It knows the service only as a program, so that it can measure any build. Its copies run on other hosts.
    (
        "compare",
        &[
            "consensus-api",
            "etcd-proto",
            "kv-client",
            "linearizability",
            "local-cluster",
            "power-loss",
            "kv-relay",
            "reference",
            "scenario",
            "shards",
        ],
        &["rocksdb", "kv-service", "kv-cli", "kv-machine", "reference"],
    ),
    ("scenario", &["kv-relay"], &["rocksdb", "quinn", "simulator"]),
    (
        "kv-simulation",
        &[
            "consensus-api",
            "engine-core",
            "engine-raft",
            "kv-api",
            "kv-cli",
            "kv-relay",
            "kv-service",
            "quorate",
            "replica",
            "runtime",
            "scenario",
            "service-simulator",
        ],
        &["raft", "omnipaxos"],
    ),
    (
        "traces",
        &["consensus-api", "engine-core", "engine-raft", "engine-multipaxos", "engine-quepaxa", "simulator"],
        &["rocksdb", "quinn"],
    ),
    (
        "engine-benches",
        &["consensus-api", "engine-core", "engine-multipaxos", "engine-quepaxa", "replica"],
        &["rocksdb", "quinn"],
    ),
    ("playground", &["kit-engines", "simulator"], &["rocksdb", "quinn"]),
    ("shards", &[], &["tokio", "rocksdb", "quinn"]),
    ("mutants", &[], &["tokio", "rocksdb", "quinn"]),
    (
        "simulator",
        &[
            "consensus-api",
            "engine-core",
            "engine-raft",
            "engine-multipaxos",
            "engine-quepaxa",
            "kv-machine",
            "linearizability",
            "replica",
            "memory",
            "shards",
        ],
        &["rocksdb", "quinn"],
    ),
    (
        "kv-service",
        &[
            "runtime",
            "consensus-api",
            "memory",
            "storage-rocks",
            "transport-quic",
            "replica",
            "kv-api",
            "quorate",
            "kv-machine",
            "kv-client",
            "kv-cli",
            "kv-core",
            "kv-allocator",
            "kv-server",
            "etcd-api",
            "etcd-proto",
            "kv-relay",
            "power-loss",
            "linearizability",
            "local-cluster",
        ],
        &["power-loss", "linearizability", "local-cluster", "raft", "omnipaxos"],
    ),
];
/// The tests of every crate may depend on these crates.
const FOR_ALL_TESTS: [&str; 2] = ["engine-core", "testkit"];
/// Every crate may depend on this crate, which reads users' files and values.
const FOR_ALL: &str = "input";
/// May depend on every crate.
const UNRESTRICTED: [&str; 6] = ["service-simulator", "benches", "fuzz-targets", "kv-engines", "reference", "soak"];

/// Returns the name of a package without the prefix that the library's packages have.
fn short(package: &str) -> &str {
    package.strip_prefix("quorate-").unwrap_or(package)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

#[test]
fn crates_have_only_the_allowed_dependencies() {
    // Without a platform, the graph also has dependencies that only WebAssembly links, and one of them leads to tokio.
    let on_linux = ["--filter-platform=x86_64-unknown-linux-gnu".to_owned()];
    let metadata =
        MetadataCommand::new().manifest_path(root().join("Cargo.toml")).other_options(on_linux).exec().unwrap();
    let ours: BTreeMap<&str, &Package> =
        metadata.workspace_packages().into_iter().map(|package| (short(&package.name), package)).collect();
    let known = CRATES.iter().map(|(name, ..)| *name).chain(UNRESTRICTED);
    assert_eq!(
        ours.keys().copied().collect::<BTreeSet<_>>(),
        known.collect::<BTreeSet<_>>(),
        "add a rule to CRATES for every crate of the workspace"
    );
    for (name, allowed, forbidden) in CRATES {
        for dependency in &ours[name].dependencies {
            let is_allowed = !ours.contains_key(short(&dependency.name))
                || (dependency.kind == DependencyKind::Development && FOR_ALL_TESTS.contains(&short(&dependency.name)))
                || [name, FOR_ALL].contains(&short(&dependency.name))
                || allowed.contains(&short(&dependency.name));
            assert!(is_allowed, "{name} must not depend on {}", dependency.name);
        }
        let linked = linked_crates(&metadata, ours[name]);
        assert!(linked.len() > 1, "no dependencies of {name} were found");
        let found = forbidden.iter().find(|forbidden| linked.contains(*forbidden));
        assert_eq!(found, None, "a dependency of {name}");
    }
}

/// The package and its direct and indirect dependencies, except those of tests and builds.
fn linked_crates<'a>(metadata: &'a Metadata, package: &'a Package) -> BTreeSet<&'a str> {
    let resolve = metadata.resolve.as_ref().unwrap();
    let nodes: BTreeMap<_, _> = resolve.nodes.iter().map(|node| (&node.id, node)).collect();
    let (mut seen, mut waiting) = (BTreeSet::new(), vec![&package.id]);
    while let Some(id) = waiting.pop() {
        if seen.insert(id) {
            let is_linked =
                |kinds: &[cargo_metadata::DepKindInfo]| kinds.iter().any(|kind| kind.kind == DependencyKind::Normal);
            waiting
                .extend(nodes[id].deps.iter().filter(|dependency| is_linked(&dependency.dep_kinds)).map(|it| &it.pkg));
        }
    }
    seen.into_iter().map(|id| short(&metadata[id].name)).collect()
}

/// Asserts that no source file of these crates has any of these words, except in tests.
#[track_caller]
fn assert_no_words(folders: &[&str], words: &[&str]) {
    for_each_source(folders, |path, code| {
        assert_eq!(words.iter().find(|word| code.contains(**word)), None, "in {}", path.display())
    });
}

/// Passes the source files of these crates to `check`, without their modules of tests.
fn for_each_source(folders: &[&str], check: impl Fn(&Path, &str)) {
    let mut waiting: Vec<PathBuf> = folders.iter().map(|folder| root().join(folder).join("src")).collect();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            waiting.extend(std::fs::read_dir(path).unwrap().map(|item| item.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            check(
                &path,
                text.split("#[cfg(test)]\n#[allow").next().unwrap().split("#[cfg(test)]\nmod tests {").next().unwrap(),
            );
        }
    }
}

#[test]
fn shared_crates_name_no_protocol() {
    let words = ["raft", "paxos", "Raft", "Paxos", "RAFT", "PAXOS", "quepaxa", "QuePaxa", "QUEPAXA"];
    assert_no_words(&["crates/replica", "storage-rocks", "transport-quic"], &words);
}

#[test]
fn engines_use_no_clock_disk_socket_or_randomness() {
    let words =
        ["std::time::Instant", "SystemTime", "std::fs", "std::net", "std::thread", "HashMap", "HashSet", "tokio::"];
    assert_no_words(&["crates/engine-core", "engine-raft", "engine-multipaxos", "examples/engine-fixed"], &words);
    assert_no_words(&["crates/engine-kit", "examples/kit-engines"], &words);
    assert_no_words(&["engine-quepaxa", "examples/engine-raft-rs", "examples/engine-omnipaxos"], &words);
}

/// tokio's timers and tasks panic in a simulation. A `select!` without an order would silently change the run of a seed.
#[test]
fn code_that_runs_in_virtual_time_has_no_random_select() {
    for_each_source(
        &["crates/replica", "quorate", "kv/core", "kv/server", "kv/etcd-api", "kv/client"],
        |path, code| {
            let is_test = path.strip_prefix(root()).unwrap().to_string_lossy().contains("tests");
            assert!(
                is_test || code.matches("select! {").count() == code.matches("biased;").count(),
                "in {}",
                path.display()
            );
        },
    );
}
