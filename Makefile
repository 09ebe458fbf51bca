# What a person types; `make help` lists it. Everything but the demo, diagrams, simulations and the package is built in the release profile,
# so that RocksDB is compiled once. CONTRIBUTING.md says how that differs from the profile `dist`.

ENGINE ?= raft
NODES ?= 3
CARGO ?= cargo

# The simulator script that `make diagram` draws.
SCRIPT ?= docs/tour/election

# For `make playground`: the folder of a crate with your own engine.
CRATE ?=

# How many seeds `make sim` runs with each engine. It then runs a fifth as many seeds of the profile `service`.
SEEDS ?= 5000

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
# Published figures use `dist`.
PROFILE ?= release

# The only steps that `make test-kubernetes`, `make test-pods` or `make test-dist` runs, separated by spaces; by default it runs all.
STEPS ?=
# A program that `make test-pods` tests instead of building one.
KV_SERVICE ?=

# The git ref of the build that `make test-upgrade` runs beside this one; by default the commit that has recorded the latest release.
PREVIOUS ?= $(shell git log -1 --diff-filter=A --format=%h -- 'testing/releases/*/raft.backup')
# The git ref of a build with an earlier data format and protocol, whose data `make test-upgrade` imports.
OTHER_FORMAT ?= cfc0396f

# Cargo compiles a crate again for each set of features that a command asks of it. With the whole workspace and --examples selected
# (there are none) this is the set of `make test`, which then compiles nothing again.
BUILD = $(CARGO) build --release --workspace --examples

# Without RocksDB and jemalloc. All packages are selected for each program, so that their common dependencies get the same
# features and are compiled once.
BUILD_DEMO = $(CARGO) build --profile demo --no-default-features $(addprefix --package ,kv-service simulator kv-simulation compare)

# The packages and the published figures use one selection, so the measured code has the features of the shipped code.
BUILD_DIST = $(CARGO) build --profile dist --locked $(addprefix --package ,kv-service kv-engines compare)
BUILD_MEASURED = $(if $(filter dist,$(PROFILE)),$(BUILD_DIST),$(CARGO) build --profile $(PROFILE) --workspace --examples)

# The recorded formats of this version.
RELEASE = testing/releases/$(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)

# cargo-nextest where it is installed.
NEXTEST = $(shell $(CARGO) nextest --version 2>/dev/null)
TEST = $(if $(NEXTEST),$(CARGO) nextest run --release,$(CARGO) test --release --lib --bins --tests)

# Writes the ignored tests that must not run on this machine to target/skipped-tests.
FIND_SKIPPED_TESTS = mkdir -p target && $(CARGO) test --release --workspace --lib --bins --tests --no-run && \
	$(CARGO) test --release --workspace --lib --bins --tests --quiet -- --list --ignored >target/ignored-tests && \
	scripts/skipped-tests <target/ignored-tests >target/skipped-tests
# The names of the tests that cannot run here, and of the tests that belong to `make test-long`.
SKIPPED = $$(cut -d ' ' -f 1 target/skipped-tests)
LONG_SIMULATOR = $$(sed '/^\#/d' testing/long-tests/simulator)
LONG_SYSTEM = $$(sed '/^\#/d' testing/long-tests/system)
LONG = $(LONG_SIMULATOR) $(LONG_SYSTEM)
# $(call SELECT,ONLY,EXCEPT) selects the tests, ignored or not, whose names contain a word of ONLY, if any, and no word of EXCEPT.
SELECT = $(if $(NEXTEST),--run-ignored all -E "all() $$(printf ' - test(%s)' $(2))" $(1),\
	-- --include-ignored $$(printf ' --skip %s' $(2)) $(1))
# With cargo-nextest, PART=1/5 runs the first fifth of the long tests.
PARTITION = $(if $(NEXTEST),$(PART:%=--partition count:%))
# The short tests mostly wait for timers and processes, so several share a core.
THREADS = $(shell echo $$((2 * $$(getconf _NPROCESSORS_ONLN))))

# What `make check` tests: the protocols, the driver, the state machine, the service core and the simulator. None needs RocksDB.
PURE = $(addprefix quorate-,consensus-api engine-core engine-raft engine-multipaxos engine-quepaxa replica memory testkit) \
	engine-fixed kv-api kv-machine kv-core linearizability simulator
# The packages of the library.
LIBRARY = quorate $(filter quorate-%,$(PURE)) quorate-metrics quorate-storage-rocks quorate-transport-quic

.PHONY: help demo diagram playground cluster test test-long check build lint advisories mutants bench compare compare-etcd simulate fit site sim soak soak-long overload schemathesis switch deps

help:
	@echo "make demo [ENGINE=raft|paxos|quepaxa] [NODES=3]   a local cluster with its data in memory; a short build without RocksDB"
	@echo "make diagram [SCRIPT=docs/tour/election]   draw the messages of every engine in target/diagram.html"
	@echo "make playground [CRATE=folder]   rebuild docs/playground/index.html, or build a page with your own engine; needs Rust's WebAssembly target"
	@echo "make cluster [ENGINE=raft|paxos|quepaxa] [NODES=3]   build and run a local cluster with its data on disk"
	@echo "make check     test the engines, the simulator, the state machine and the service core; needs no RocksDB"
	@echo "make test      test every feature with every engine"
	@echo "make test-long   the long tests: many seeds, model checking, faults at every step, a sample of the mutants"
	@echo "make test-upgrade [PREVIOUS=git-ref]   roll this build into a cluster of an earlier one, and back"
	@echo "make test-recovery   cut the power at every sync of 'kv-service recover'"
	@echo "make test-etcd   install etcd and five of its clients; test them, 'etcdctl check perf', random requests and two clients' own suites"
	@echo "make test-kubernetes [ENGINE=raft|paxos|quepaxa] [STEPS=names]   fetch Kubernetes' control plane, and run it on each engine"
	@echo "make test-pods [ENGINE=raft|paxos|quepaxa] [STEPS=names] [KV_SERVICE=path]   the Helm chart on a kubelet, and Compose; needs root"
	@echo "make test-variation   test, draw and compare a variation of Raft in a crate outside the repository"
	@echo "make test-features   build the library with each set of its features, and run a cluster with it"
	@echo "make deb       a Debian package in target/debian; needs cargo-deb"
	@echo "make dist      a release in target/packages: tarball, Debian package, chart, crates and checksums; needs cargo-deb"
	@echo "make test-dist [STEPS='programs chart crates']   use these files on a minimal Debian, with Helm, and from another project; needs root"
	@echo "make record-release   store the data formats and messages of this version, for the tests of later versions"
	@echo "make mutants   known bugs in a copy of the source, each of which must be found"
	@echo "make spec [QUICK=1] [SPEC=Raft]   model checking of the TLA+ specifications, and traces against them"
	@echo "make spec-traces [TRACE_SEEDS=1..4]  only the traces; make spec-mutants tries them on the mutants"
	@echo "make lint      format, clippy, rustdoc, licences, the library's packages, links and words of the documentation"
	@echo "make advisories   known vulnerabilities of dependencies; needs the network"
	@echo "make build     release build of every program"
	@echo "make sim [SEEDS=5000]   every engine, and switches between them, through random faults"
	@echo "make soak [MINUTES=10] [SEED=N] [ENGINE=raft|paxos|quepaxa]   clusters of real nodes with random faults"
	@echo "make fuzz [MINUTES=10] [TARGET=name]   coverage-guided fuzzing, for this long per target; needs cargo-fuzz"
	@echo "make schemathesis [ENGINE=raft|paxos|quepaxa]   generated requests against the OpenAPI document"
	@echo "make soak-long [MINUTES=30] [THROTTLE=1] [STORE_MB=64]   five nodes per engine with random faults; memory and disk use must stay within their limits"
	@echo "make overload  latency beside 5,000 idle connections, slow clients, garbage and hostile users"
	@echo "make switch    pause, throughput and latency of a cluster with and without a switch of its engine"
	@echo "make bench [QUICK=1] [FILTER=regex] [BASELINE=raft]   criterion benches of every engine, with a table of ratios"
	@echo "make compare [PLAN=FILE|all] [HOSTS=FILE] [AGAINST=URL-or-FILE] [FLAGS=--fresh] [PROFILE=dist]   the engines side by side, with a report"
	@echo "make compare-etcd [HOSTS=FILE]   fetch etcd 3.5, and compare the engines with it"
	@echo "make simulate [PLAN=FILE|all] [AGAINST=URL-or-FILE] [FLAGS=--fresh] [PROFILE=release]   a plan in virtual time; needs no RocksDB"
	@echo "make fit       measure the cost model of simulations on this machine"
	@echo "make site      the full report of the published comparison in target/site, with every plot; measures nothing"

deps:
	@scripts/install-deps
	@$(if $(wildcard target/release/build/librocksdb-sys-*/out/librocksdb.a),,\
		echo "The first build compiles RocksDB and 250 crates: about 10 minutes on two cores, once.")

build: deps
	$(BUILD) --bins

demo:
	$(BUILD_DEMO) --bin kv-service
	target/demo/kv-service cluster --engine $(ENGINE) --nodes $(NODES) --store memory --relay --output target/demo.log

diagram:
	$(BUILD_DEMO) --bin simulator
	target/demo/simulator script $(SCRIPT) --page target/diagram.html
	@echo "Open file://$(CURDIR)/target/diagram.html in a browser."

# testing/playground/README.md.
playground:
	CARGO='$(CARGO)' testing/playground/build.py $(CRATE:%=--crate '%') $(FLAGS)

cluster: deps
	$(BUILD) --bin kv-service --bin greeting
	target/release/kv-service cluster --engine $(ENGINE) --nodes $(NODES)

check:
	$(TEST) $(PURE:%=--package %)

# The search for skipped tests compiles all tests, which keeps every core busy. The documentation tests run before the others, so
# that the screen ends with the runner's summary and the skipped tests.
test: deps
	$(FIND_SKIPPED_TESTS)
	$(CARGO) test --release --workspace --doc
	NEXTEST_TEST_THREADS=$(THREADS) RUST_TEST_THREADS=$(THREADS) $(TEST) --workspace --no-fail-fast $(call SELECT,,$(SKIPPED) $(LONG))
	@sed -n '/ is skipped; /p' target/skipped-tests

# testing/long-tests/README.md.
.PHONY: test-long-simulator test-long-mutants test-long-system
test-long: test-long-simulator test-long-mutants test-long-system

test-long-simulator: deps
	$(TEST) --workspace --no-fail-fast $(PARTITION) -- $(LONG_SIMULATOR)

test-long-mutants: deps
	$(BUILD) --bin mutants
	target/release/mutants --sample

test-long-system: deps
	$(FIND_SKIPPED_TESTS)
	$(TEST) --workspace --no-fail-fast $(call SELECT,$(LONG_SYSTEM),$(SKIPPED)) $(PARTITION)

.PHONY: test-upgrade test-recovery test-etcd test-kubernetes test-pods deb

# This build comes first, because the previous one links its RocksDB.
test-upgrade: deps
	$(BUILD) --bin kv-service
	previous=$${PREVIOUS_KV_SERVICE:-$$(scripts/build-previous $(PREVIOUS))} && \
		PREVIOUS_KV_SERVICE=$$(realpath "$$previous") $(CARGO) test --release --workspace --test process -- --ignored upgrade::
	other=$${OTHER_FORMAT_KV_SERVICE:-$$(scripts/build-previous $(OTHER_FORMAT))} && \
		OTHER_FORMAT_KV_SERVICE=$$(realpath "$$other") $(CARGO) test --release --workspace --test process -- --ignored other_format::

test-recovery: deps
	$(CARGO) test --release --workspace --test process -- --ignored recover::

# One test at a time, because `etcdctl check perf` judges latency.
test-etcd: deps
	scripts/install-etcd-clients
	$(FIND_SKIPPED_TESTS)
	$(CARGO) test --release --workspace --test process -- --include-ignored --test-threads=1 --nocapture etcd:: \
		$$(awk '/ is skipped; / { print "--skip", $$1 }' target/skipped-tests)
	@sed -n '/^etcd::.* is skipped; /p' target/skipped-tests
	$(BUILD) --bin kv-service
	kv-service/tests/etcd-clients/suites.py

# testing/kubernetes/README.md. All engines, unless one is chosen on the command line. The downloads come first, because the first
# build takes minutes.
test-kubernetes: ENGINE = all
test-kubernetes: deps
	scripts/get-kubernetes
	$(if $(filter migration etcd,$(or $(STEPS),migration) $(ENGINE)),scripts/get-etcd)
	$(BUILD) --bin kv-service
	testing/kubernetes/run.py --engine $(ENGINE) $(STEPS)

# testing/pods/README.md. All engines, unless one is chosen on the command line.
test-pods: ENGINE = all
test-pods: $(if $(KV_SERVICE),,deps)
	scripts/get-kubernetes kube-scheduler kubelet kube-proxy kubectl coredns helm docker-compose
	$(if $(KV_SERVICE),,$(BUILD) --bin kv-service)
	testing/pods/run.py --engine $(ENGINE) $(KV_SERVICE:%=--kv-service '%') $(STEPS)

# The library with each set of features but the default set. RocksDB may be compiled again.
.PHONY: test-features
test-features: deps
	for features in '' quic rocksdb; do \
		$(CARGO) test --release --package quorate --no-default-features --features "$$features" --doc || exit; \
	done

.PHONY: test-variation
test-variation: deps
	scripts/test-variation

# CONTRIBUTING.md has the steps of a release.
.PHONY: dist-program dist test-dist record-release
dist-program: deps
	@scripts/check-dist-flags
	$(BUILD_DIST) --bin kv-service

deb: dist-program
	scripts/build-deb

dist: dist-program
	scripts/build-dist $(LIBRARY:%=--package %)

test-dist: deps
	scripts/test-dist $(STEPS)

# RocksDB's text logs describe the machine, and git keeps no empty folders.
record-release: deps
	@test ! -e $(RELEASE) || { echo "error: $(RELEASE) exists, and a release never changes; raise the version first" >&2; exit 1; }
	$(CARGO) test --release --workspace --lib --tests --bins --examples -- --ignored record_this_release
	find $(RELEASE) '(' -name 'LOG*' -o -type d -empty ')' -delete

lint: deps
	scripts/test-find-libclang
	scripts/check-docs
	scripts/check-words
	$(CARGO) fmt --all --check
	$(CARGO) fetch --locked --quiet
	scripts/cargo-deny --offline check licenses bans sources
	$(CARGO) package --quiet --no-verify --allow-dirty --no-metadata $(LIBRARY:%=--package %)
	$(CARGO) clippy --release --workspace --all-targets -- --deny warnings
	$(CARGO) clippy --release --package quorate --no-default-features -- --deny warnings
	RUSTDOCFLAGS='--deny warnings' $(CARGO) doc --release --workspace --lib --examples --no-deps

# Downloads the RustSec database.
advisories:
	scripts/cargo-deny check advisories

# Known bugs, applied to a copy of the source: testing/mutants/README.md.
mutants:
	$(CARGO) run --release --package mutants

# spec/README.md.
.PHONY: spec spec-models spec-traces spec-mutants
spec: spec-models $(if $(SPEC),,spec-traces)

spec-models:
	spec/check.py $(if $(QUICK),--quick) $(SPEC)

spec-traces spec-mutants: ENGINE = all
VALIDATE = spec/traces/validate.py $(addprefix --engine ,$(ENGINE:all=))

spec-traces: deps
	$(BUILD) --bin traces
	$(VALIDATE) $(if $(QUICK),--seeds 1 --lines 1500,$(TRACE_SEEDS:%=--seeds %))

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
	$(if $(filter all,$(PLAN))$(findstring kubernetes,$(PLAN)),scripts/get-kubernetes)
	$(BUILD_MEASURED) --bin kv-engines --bin compare
	target/$(PROFILE)/compare $(addprefix --plan ,$(patsubst all,benches/experiments,$(PLAN))) $(HOSTS:%=--hosts '%') $(AGAINST:%=--against '%') $(FLAGS)

compare-etcd: PLAN = $(wildcard benches/experiments/*-etcd-*.toml)
compare-etcd: compare

# docs/simulation.md. The profile `release` takes longer to build, runs faster, and has the example engines.
simulate: PROFILE = demo
simulate: PLAN = benches/simulations/5-leader-failure.toml
simulate: SIMULATION = $(if $(filter demo,$(PROFILE)),kv-simulation,kv-engines)
simulate:
	$(if $(filter demo,$(PROFILE)),$(BUILD_DEMO),scripts/install-deps && $(BUILD_MEASURED)) \
		--bin $(SIMULATION) --bin compare
	target/$(PROFILE)/compare --simulated --program target/$(PROFILE)/$(SIMULATION) \
		$(addprefix --plan ,$(patsubst all,benches/simulations,$(PLAN))) $(AGAINST:%=--against '%') $(FLAGS)

fit: deps
	$(BUILD_MEASURED) --bin kv-engines --bin compare
	target/$(PROFILE)/compare --fit $(FLAGS)

# Of these files, docs/comparison keeps only results.json, summary.md and the plots that a page shows.
site:
	$(BUILD) --bin compare
	mkdir -p target/site
	cp docs/comparison/results.json target/site/
	target/release/compare --report --recorded-plans --out target/site

# It measures the program of `make cluster`, and does not wait for a quiet machine, because that cluster may still be running.
switch: deps
	$(BUILD) --bin kv-service --bin compare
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

sim:
	$(CARGO) run --release --package simulator -- --engine all --seeds 1..$$(( $(SEEDS) + 1 ))
	$(CARGO) run --release --package simulator -- --engine all --profile service --seeds 1..$$(( ($(SEEDS) + 4) / 5 + 1 ))

# testing/soak/README.md. All engines, unless one is chosen on the command line.
soak: ENGINE = all
soak: deps
	$(BUILD) --bin kv-service --bin soak
	target/release/soak --minutes $(MINUTES) --engine $(ENGINE) $(SEED:%=--seed %)

# One engine after the other, because fifteen nodes would compete for a small machine's cores.
soak-long: ENGINE = all
soak-long: MINUTES = 30
soak-long: deps
	$(BUILD) --bin kv-service --bin soak
	for engine in $(ENGINE:all=raft paxos quepaxa); do \
		target/release/soak long --minutes $(MINUTES) --throttle $(THROTTLE) --store-mb $(STORE_MB) --engine $$engine $(SEED:%=--seed %) || exit; \
	done

overload: ENGINE = all
overload: deps
	$(BUILD) --bin kv-service --bin soak
	target/release/soak overload --engine $(ENGINE)
