# Short names for common commands; `make help` lists them. Tests and `make cluster` use the profile `dev`. Packages and measurements use
# `release`.

ENGINE ?= raft
NODES ?= 3
CARGO ?= cargo

# The simulator script that `make diagram` draws.
SCRIPT ?= docs/tour/election

# For `make playground`: the folder of a crate with your own engine.
CRATE ?=

# How many seeds `make sim` runs with each engine. It then runs a fifth as many seeds of the profile `service`.
SEEDS ?= 5000
FIRST_SEED ?= 1

# How long `make soak` runs, and the seed of its first cluster; by default a new one.
MINUTES ?= 10
SEED ?=
# `make soak-long` divides its load by about this.
THROTTLE ?= 1
# The size of the keys and values that each cluster of `make soak-long` gets first, in MiB.
STORE_MB ?= 64

# The only target that `make fuzz` runs; by default it runs each target for MINUTES. The variable is not exported, because Cargo would
# run the build scripts that read a variable of this name again.
TARGET ?=
unexport TARGET

# For `make bench`: short measurements, a regular expression for the names of cases, and the subject that the ratios refer to.
QUICK ?=
FILTER ?=
BASELINE ?= raft

# The only specifications that `make spec` checks, separated by spaces; by default it checks all. QUICK selects the short checks.
SPEC ?=
# The seeds of `make spec-traces` and `make spec-mutants`, as FIRST..END.
TRACE_SEEDS ?=

# For `make compare` and `make simulate`: plans, directories of plans or `all`; a file with hosts; the URL or file of other results to show beside the
# new ones; and further flags of the program. docs/plans.md explains them.
PLAN ?= benches/experiments/0-quick.toml
HOSTS ?=
AGAINST ?=
FLAGS ?=

# The only steps that `make check-release`, `make test-kubernetes`, `make test-pods` or `make test-dist` runs, separated by spaces; by
# default it runs all.
STEPS ?=
# Programs that `make test-pods` tests instead of building them.
KV_SERVICE ?=
COMPARE ?=
KV_ENGINES ?=

# The git ref that `make test-upgrade`, `make test-pods` and `make semver` compare with; by default the latest tagged release.
PREVIOUS ?= $(shell cat $$(ls testing/releases/*/commit | sort -V | tail -n 1))
# A kv-service of that ref, which is then not built.
PREVIOUS_KV_SERVICE ?=
# The git ref of a build with an earlier data format and protocol, whose data `make test-upgrade` imports.
OTHER_FORMAT ?= cfc0396f

# Without --package, the dependencies get the same features as in `cargo test`, so they are compiled once.
BUILD = $(CARGO) build

# Without RocksDB and jemalloc. All packages are selected for each program, so that their common dependencies get the same
# features and are compiled once.
BUILD_DEMO = $(CARGO) build --profile demo --no-default-features $(addprefix --package ,kv-service simulator kv-simulation compare)

# The packages and the published figures use one selection, so the measured code has the features of the shipped code.
BUILD_RELEASE = $(CARGO) build --release --locked $(addprefix --package ,kv-service kv-engines compare)

# The soak tests run the program with the features of the packages; `soak` adds none.
BUILD_SOAK = $(BUILD_RELEASE) --package soak --bin kv-service --bin soak

RUSTDOC = RUSTDOCFLAGS='--deny warnings' $(CARGO) doc --lib --no-deps

# The recorded formats of this version.
RELEASE = testing/releases/$(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)

# What `make check` tests: the protocols, the driver, the state machine, the service core and the simulator. None needs RocksDB.
PURE = $(addprefix quorate-,consensus-api engine-core engine-raft engine-multipaxos engine-quepaxa replica runtime memory input testkit) \
	engine-fixed engine-kit kit-engines kv-api kv-machine kv-core linearizability simulator
# The packages of the library.
LIBRARY = quorate $(filter quorate-%,$(PURE)) quorate-metrics quorate-storage-rocks quorate-transport-quic

.PHONY: help demo diagram playground cluster test test-long check lint portability semver advisories mutants bench compare compare-etcd simulate papers fit site reference sim soak soak-long overload test-service-levels schemathesis switch deps

define HELP
Start here:
  make demo          run three nodes in memory, after a short build [ENGINE=raft|mencius|...]
  make cluster       run three nodes on disk [ENGINE=raft|paxos|quepaxa] [NODES=3]
  make test          test every feature with every engine
  make lint          check the format, clippy, rustdoc, licences, links, scripts and workflows
  make compare       measure the engines side by side [PLAN=FILE|all] [HOSTS=FILE] [AGAINST=URL-or-FILE] [FLAGS=--fresh]
  make simulate      compare the engines in virtual time [PLAN=FILE|all] [PROFILE=release] [FLAGS='--shard 0/8']

Explore and measure:
  make diagram       draw the messages of every engine [SCRIPT=docs/tour/election]
  make playground    rebuild the playground, or build it with your engine [CRATE=folder]
  make bench         run the criterion benches [QUICK=1] [FILTER=regex] [BASELINE=raft]
  make compare FLAGS=--kubernetes  measure in pods, with the current context of kubectl
  make compare-etcd  compare the engines with etcd 3.5 [HOSTS=FILE]
  make papers        simulate published experiments, and show their figures beside ours
  make switch        measure a switch of the engine
  make overload      measure latency beside idle connections, slow clients and hostile users
  make fit           measure the cost model of simulations on this machine
  make site          build the book with rustdoc, the playground and the reports in target/site

Further checks of every commit (.ci/run runs them all):
  make check         run only the tests that need no RocksDB
  make test-long     run many seeds, the model checker, and faults at every step
  make mutants       check that the tests find known bugs [FLAGS=--changed|--update-seeds]
  make spec          check the TLA+ specifications [QUICK=1] [SPEC=Raft]; also spec-traces, spec-mutants [TRACE_SEEDS=1..4]
  make portability   check the code with the minimum Rust, for macOS and aarch64 Linux

Scheduled checks (.ci/scheduled runs them all):
  make sim               simulate random faults [SEEDS=5000] [FIRST_SEED=1]
  make soak              run real nodes with random faults [MINUTES=10] [SEED=N] [ENGINE=name]
  make soak-long         also check the use of memory and disk [MINUTES=30] [THROTTLE=1] [STORE_MB=64]
  make fuzz              fuzz each target; needs cargo-fuzz [MINUTES=10] [TARGET=name]
  make test-kubernetes   run Kubernetes' control plane on each engine [ENGINE=name] [STEPS=names]
  make test-pods         test the chart, Compose and compare in pods; needs root [ENGINE=name] [STEPS=names] [KV_SERVICE=path] [COMPARE=path] [KV_ENGINES=path]
  make test-upgrade      upgrade the service and embedded programs from the previous release [PREVIOUS=git-ref]
  make test-service-levels  measure goodput under overload, and pauses; needs a quiet machine
  make test-embedding    build and test the SQLite example outside the repository, as the guide says
  make semver            list the incompatible changes of the library's API since the previous release [PREVIOUS=git-ref]
  make advisories        list known vulnerabilities of dependencies

Other checks, and releases:
  make check-release     run every check of a release that has not passed on this commit; needs root [STEPS=targets]
  make test-etcd         install etcd and five of its clients, and test with them
  make schemathesis      test the HTTP API against its OpenAPI document [ENGINE=name]
  make test-variation    test, draw and compare a variation of Raft outside the repository
  make test-new-engine   create, test and simulate a new engine outside the repository
  make test-features     test the library with each set of its features
  make pgo               build target/release/kv-service with profile-guided optimisation, as for packages
  make deb               build a Debian package in target/debian; needs cargo-deb
  make dist              build a release in target/packages; needs cargo-deb
  make test-dist         install and use that release; needs root [STEPS='programs chart crates']
  make reference         generate docs/reference, the schemas of the OpenAPI document, and the code for etcd's API
  make test-packages     run dist and then test-dist
  make record-release    store the formats of this version, for the tests of later versions
endef

help:
	@:$(info $(HELP))

deps:
	@scripts/install-deps

# The engines for experiments are in a program of their own.
demo: PROGRAM = $(if $(filter raft paxos quepaxa,$(ENGINE)),kv-service,kv-engines)
demo:
	$(BUILD_DEMO) --package $(PROGRAM) --bin $(PROGRAM)
	target/demo/$(PROGRAM) cluster --engine $(ENGINE) --nodes $(NODES) --store memory --relay --output target/demo.log

diagram:
	$(BUILD_DEMO) --bin simulator
	target/demo/simulator script $(SCRIPT) --page target/diagram.html
	@echo "Open file://$(CURDIR)/target/diagram.html in a browser."

# testing/playground/README.md.
playground:
	CARGO='$(CARGO)' testing/playground/build.py $(CRATE:%=--crate '%') $(FLAGS)

cluster: deps
	$(BUILD) --bin kv-service --bin greeting
	target/debug/kv-service cluster --engine $(ENGINE) --nodes $(NODES)

check:
	$(CARGO) test $(PURE:%=--package %)

# The documentation tests run first, so that the screen ends with the runner's summary and the skipped tests.
test: deps
	$(CARGO) test --no-run
	$(CARGO) test --doc
	scripts/test short $(FLAGS)

test-long: deps
	scripts/test long $(FLAGS)

.PHONY: test-upgrade test-etcd test-kubernetes test-pods deb

# This build comes first, because the previous build links its RocksDB.
test-upgrade: deps
	$(BUILD) --bin kv-service
	scripts/test-upgrade '$(PREVIOUS)' '$(OTHER_FORMAT)'

# `etcdctl check perf` judges speed, so these tests use the release build.
test-etcd: deps
	scripts/install-etcd-clients
	scripts/test etcd --release --test process
	kv-service/tests/etcd-clients/suites.py

# testing/kubernetes/README.md. All engines, unless one is chosen on the command line. The downloads come first, because the first
# build takes minutes.
test-kubernetes: ENGINE = all
test-kubernetes: deps
	scripts/get-kubernetes
	$(if $(filter migration etcd,$(or $(STEPS),migration) $(ENGINE)),scripts/get-etcd)
	$(BUILD_RELEASE) --bin kv-service
	testing/kubernetes/run.py --engine $(ENGINE) $(STEPS)

# testing/pods/README.md. All engines, unless one is chosen on the command line.
test-pods: ENGINE = all
test-pods: PODS_PREVIOUS = --previous '$(PREVIOUS)' --previous-kv-service "$(or $(PREVIOUS_KV_SERVICE),$$(scripts/build-previous $(PREVIOUS)))"
test-pods: $(if $(KV_SERVICE),,deps)
	scripts/get-kubernetes kube-scheduler kubelet kube-proxy kubectl coredns helm docker-compose
	$(if $(KV_SERVICE),,$(BUILD_RELEASE) --bin kv-service)
	$(if $(COMPARE),,$(if $(filter compare%,$(or $(STEPS),compare)),$(BUILD_RELEASE) --bin compare))
	$(if $(KV_ENGINES),,$(if $(filter compare-shards compare-turns,$(or $(STEPS),compare-shards)),$(BUILD_RELEASE) --bin kv-engines))
	testing/pods/run.py --engine $(ENGINE) $(KV_SERVICE:%=--kv-service '%') $(COMPARE:%=--compare '%') \
		$(KV_ENGINES:%=--kv-engines '%') $(if $(filter upgrade,$(or $(STEPS),upgrade)),$(PODS_PREVIOUS)) $(STEPS)

# The library with each set of features but the default set.
.PHONY: test-features
test-features: deps
	for features in '' quic rocksdb; do \
		$(CARGO) test --package quorate --no-default-features --features "$$features" --doc || exit; \
	done

.PHONY: test-variation test-new-engine test-embedding
test-variation: deps
	scripts/test-variation

test-new-engine:
	scripts/test-new-engine

test-embedding: deps
	scripts/test-embedding

# CONTRIBUTING.md has the steps of a release.
.PHONY: check-release ci pgo dist-program dist test-dist test-packages record-release
check-release:
	@.ci/release $(STEPS)

ci:
	.ci/run

pgo: deps
	scripts/build-pgo $(BUILD_RELEASE) --bin kv-service

dist-program:
	@scripts/check-dist-flags
	$(MAKE) pgo

deb: dist-program
	scripts/build-deb

dist: dist-program
	scripts/build-dist $(LIBRARY:%=--package %)

test-dist: deps
	scripts/test-dist $(STEPS)

# One step of a release, so that the tested packages are never those of another commit.
test-packages: dist
	$(MAKE) test-dist

# RocksDB's text logs describe the machine, and git keeps no empty folders.
record-release: deps
	@test ! -e $(RELEASE) || { echo "error: $(RELEASE) exists, and a release never changes; raise the version first" >&2; exit 1; }
	$(CARGO) test --tests -- --ignored record_this_release
	find $(RELEASE) '(' -name 'LOG*' -o -type d -empty ')' -delete

lint: deps
	scripts/test-find-libclang
	scripts/test-check-release
	scripts/check-docs
	scripts/check-words
	scripts/test-check-scripts
	scripts/check-scripts
	scripts/tool actionlint
	$(CARGO) fmt --all --check
	rustfmt --edition 2024 --check benches/zookeeper/src/main.rs
	$(CARGO) fetch --locked --quiet
	scripts/tool cargo-deny --offline check licenses bans sources
	$(CARGO) package --quiet --no-verify --allow-dirty --no-metadata $(LIBRARY:%=--package %)
	scripts/check-licence-files $(LIBRARY)
	$(CARGO) clippy --all-targets -- --deny warnings
	$(CARGO) clippy --package quorate --no-default-features -- --deny warnings
	$(RUSTDOC)

portability: deps
	scripts/check-portability

semver: deps
	scripts/check-semver '$(PREVIOUS)' $(LIBRARY)

# Downloads the RustSec database.
advisories:
	scripts/tool cargo-deny check advisories

# Known bugs, applied to a copy of the source: testing/mutants/README.md.
mutants:
	$(CARGO) run --bin mutants -- $(FLAGS)

# spec/README.md.
.PHONY: spec spec-models spec-traces spec-mutants
spec: spec-models $(if $(SPEC),,spec-traces)

spec-models:
	spec/check.py $(if $(QUICK),--quick $(if $(SPEC),,--if-changed)) $(SPEC)

spec-traces spec-mutants: ENGINE = all
VALIDATE = spec/traces/validate.py $(addprefix --engine ,$(ENGINE:all=))

spec-traces: deps
	$(BUILD) --bin traces
	$(VALIDATE) $(if $(QUICK),--seeds 1 --lines 1500 --if-changed,$(TRACE_SEEDS:%=--seeds %))

spec-mutants: deps
	$(VALIDATE) --seeds $(or $(TRACE_SEEDS),1..101) --mutants

# benches/README.md. Criterion warns about 1,000 resamples or fewer.
bench: deps
	BASELINE='$(BASELINE)' $(CARGO) bench --workspace --bench parts -- $(if $(FILTER),'$(FILTER)') \
		$(if $(QUICK),--sample-size 10 --warm-up-time 0.03 --measurement-time 0.1 --nresamples 1001)

# What has been measured already is not measured again; FLAGS=--fresh begins anew. etcd and Kubernetes are fetched first, because
# the first build takes minutes.
compare: deps
	$(if $(filter all,$(PLAN))$(findstring -etcd-,$(PLAN))$(findstring aged-store,$(PLAN))$(findstring kubernetes,$(PLAN)),scripts/get-etcd)
	$(if $(filter all,$(PLAN))$(findstring -etcd-features,$(PLAN)),ETCD_PROGRAM=etcdctl scripts/get-etcd)
	$(if $(filter all,$(PLAN))$(findstring zookeeper,$(PLAN)),scripts/get-etcd && scripts/get-zookeeper)
	$(if $(filter all,$(PLAN))$(findstring kubernetes,$(PLAN)),scripts/get-kubernetes)
	$(BUILD_RELEASE) --bin kv-engines --bin compare
	target/release/compare $(addprefix --plan ,$(patsubst all,benches/experiments,$(PLAN))) $(HOSTS:%=--hosts '%') $(AGAINST:%=--against '%') $(FLAGS)

compare-etcd: PLAN = $(wildcard benches/experiments/*-etcd-*.toml)
compare-etcd: compare

# docs/simulation.md. The profile `release` takes longer to build, runs faster, and has the example engines.
simulate: PROFILE = demo
simulate: PLAN = benches/simulations/5-leader-failure.toml
simulate: SIMULATION = $(if $(filter demo,$(PROFILE)),kv-simulation,kv-engines)
simulate:
	$(if $(filter demo release,$(PROFILE)),,$(error PROFILE is "$(PROFILE)"; use demo or release))
	$(if $(filter demo,$(PROFILE)),$(BUILD_DEMO),scripts/install-deps && $(BUILD_RELEASE)) \
		--bin $(SIMULATION) --bin compare
	target/$(PROFILE)/compare --simulated --program target/$(PROFILE)/$(SIMULATION) \
		$(addprefix --plan ,$(patsubst all,benches/simulations,$(PLAN))) $(AGAINST:%=--against '%') $(FLAGS)

# docs/papers.md. Virtual time does not depend on the profile, and this build is that of `make test`.
papers: deps
	$(BUILD) --bin kv-engines --bin compare
	target/debug/compare --simulated --plan benches/papers --out target/papers $(FLAGS)

fit: deps
	$(BUILD_RELEASE) --bin kv-engines --bin compare
	target/release/compare --fit $(FLAGS)

site: deps
	$(BUILD) --bin compare
	$(RUSTDOC)
	scripts/build-site target/debug/compare target/doc

# testing/reference/src/lib.rs. Without the variable, the same tests fail if a file is stale.
reference: deps
	UPDATE_GOLDENFILES=1 $(CARGO) test --test reference --bin compare reference_

# It does not wait for a quiet machine, because `make cluster` may still be running.
switch: deps
	$(BUILD_RELEASE) --bin kv-service --bin compare
	target/release/compare --plan benches/experiments/10-switch.toml --program target/release/kv-service --out target/switch \
		--fresh --busy-max 1 $(FLAGS)

schemathesis: deps
	$(BUILD) --bin kv-service
	ENGINE=$(ENGINE) scripts/schemathesis/run

# testing/fuzz/README.md.
.PHONY: fuzz
fuzz: deps
	@$(CARGO) fuzz --version >/dev/null 2>&1 || { echo "cargo-fuzz is not installed; run: cargo install cargo-fuzz" >&2; exit 1; }
	$(BUILD) --bin fuzz-seeds
	scripts/fuzz $(MINUTES) $(TARGET)

# The profile `dev` optimises the simulators, so they need no second build.
sim: deps
	$(BUILD) --bin simulator --bin service-simulator
	target/debug/simulator --engine all --seeds $(FIRST_SEED)..$$(( $(SEEDS) + $(FIRST_SEED) ))
	target/debug/simulator --engine all --profile service --seeds $(FIRST_SEED)..$$(( ($(SEEDS) + 4) / 5 + $(FIRST_SEED) ))
	target/debug/service-simulator --seeds $(FIRST_SEED)..$$(( ($(SEEDS) + 4) / 5 + $(FIRST_SEED) ))

# testing/soak/README.md. All engines, unless one is chosen on the command line.
soak: ENGINE = all
soak: deps
	$(BUILD_SOAK)
	target/release/soak --minutes $(MINUTES) --engine $(ENGINE) $(SEED:%=--seed %)

# One engine after the other, because fifteen nodes would compete for a small machine's cores.
soak-long: ENGINE = all
soak-long: MINUTES = 30
soak-long: deps
	$(BUILD_SOAK)
	for engine in $(ENGINE:all=raft paxos quepaxa); do \
		target/release/soak long --minutes $(MINUTES) --throttle $(THROTTLE) --store-mb $(STORE_MB) --engine $$engine $(SEED:%=--seed %) || exit; \
	done

test-service-levels: deps
	$(CARGO) test --test process -- --ignored --nocapture --test-threads=1 service_levels::

overload: ENGINE = all
overload: deps
	$(BUILD_SOAK)
	target/release/soak overload --engine $(ENGINE)
