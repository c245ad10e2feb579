# The commands of the project. `make demo` and `make test` do all the set-up on a fresh Debian machine with cargo.
#
# RocksDB is compiled from source once, which takes some minutes (scripts/c++). All commands here use one profile and
# one set of features, so that it is not compiled again.

CARGO ?= cargo
export CARGO_TARGET_DIR ?= $(CURDIR)/target
BIN = $(CARGO_TARGET_DIR)/debug/quorate
TRIAL = $(CARGO_TARGET_DIR)/debug/examples/trial
RELEASE = $(CARGO_TARGET_DIR)/optimised/release/quorate

.DEFAULT_GOAL := help
.PHONY: help setup build demo example check test test-slow sdk test-sdk bench-sdk test-console screenshots bench-console bench-rules flaws foreign differential one-tree two-teams recoveries fuzz simulate soak pauses busy fleet buckets watchers memory verify fix restart release release-tuned package bench clean
.PHONY: ci docs released audit build-trial build-conformance stage-setup stage-build stage-units stage-simulation stage-alone stage-members
.PHONY: stage-sdk-lint stage-sdk-tests stage-conformance stage-applications stage-console-lint stage-console-tests
# Prerequisites run in their order, also with -j.
.NOTPARALLEL:

help:
	@echo "make demo    build, then show a three-member cluster at work on this machine"
	@echo "make example NAME=leader_election  run a program of examples/ against the cluster of QUORATE_ENDPOINTS"
	@echo "make check   the quick tests: units, rules, members in one process, a few simulated runs"
	@echo "make test    the same, and the tests with real processes; needs only cargo and Debian's packages"
	@echo "make test-slow  all other tests: planted bugs, full disks, partitions, packages, other languages; needs root and micromamba"
	@echo "make ci      verify, test and test-slow in one pass, with the wall time and the CPU time of each stage"
	@echo "make released  build the programs of released versions in $(CARGO_TARGET_DIR)/released; name it in TEST_RELEASED"
	@echo "make audit   check the licences and advisories of the dependencies"
	@echo "make sdk     build the crates, the wheel, the npm tarball and the jars in $(CARGO_TARGET_DIR)/sdk/*/dist"
	@echo "make test-sdk  lint and test the client libraries (LANGUAGES=python for one); a part of test-slow"
	@echo "make bench-sdk  compare each library with its bare stub"
	@echo "make test-console  lint the web console, and drive it in Chromium; a part of test-slow"
	@echo "make screenshots  renew the pictures of the console in docs/pictures"
	@echo "make bench-console  compare the first page of a large directory with that of a small one"
	@echo "make bench-rules  the CPU time of a put below 1 000 rules, and a list of 10 000 readers; EARLIER=/path/to/quorate adds that program"
	@echo "make differential SEEDS=1000  compare more random requests with Debian's etcd, ZooKeeper and Consul"
	@echo "make one-tree SEEDS=1000  run more random sequences of tools on a tree that all doors have filled"
	@echo "make two-teams SEEDS=1000  run more random requests of two teams that choose the same names"
	@echo "make recoveries SEEDS=200  run more random sequences of backups, restores, failovers and rollbacks"
	@echo "make fuzz SECONDS=60  give damaged bytes to each decoder for this time"
	@echo "make simulate SEEDS=1000  run more clusters under simulated faults; SEED=7 replays one"
	@echo "make flaws SEEDS=20  plant one bug after the other, and count the seeds until each is found"
	@echo "make soak HOURS=8  real members under load and faults, checked minute by minute (MINUTES=5 for less)"
	@echo "make pauses MINUTES=60  pause the leader every second under clients that repeat calls; fails on a double write or stale read"
	@echo "make busy MINUTES=10  512 sessions write without a pause, and then neighbours disturb short locks and sessions"
	@echo "make fleet   three agents lose a host, and their cluster for a minute; prints times and memory; needs root"
	@echo "make buckets back up stores of 100 MB and 1 GB to an S3 server, and disturb uploads; needs root"
	@echo "make watchers  compare 100 000 watchers at two observers with the same at the voters"
	@echo "make memory  the memory of a member under 1 000 watchers that do not read, and 100 large lists at each door"
	@echo "make verify  format, lints, documentation, tidiness: changes nothing"
	@echo "make fix     format the code, and apply the corrections that clippy suggests"
	@echo "make restart measure restarts of one and of three members with a million keys"
	@echo "make build   only build; the binary is $(BIN)"
	@echo "make release build the optimised binary, $(RELEASE)"
	@echo "             LTO=fat builds a faster one, as package and bench do; LTO=thin shortens their build"
	@echo "make release-tuned  the same with less CPU for each request; it builds twice, and needs llvm-profdata"
	@echo "make docs    build the manual as a site with a search, in $(CARGO_TARGET_DIR)/manual/html; needs micromamba"
	@echo "make package build a Debian package and a tarball in $(CARGO_TARGET_DIR)/package"
	@echo "make bench   compare with etcd, ZooKeeper, Consul and Eureka (AGAINST=consul, QUICK=1, WORKS=put-64,get-64, PEER=/path/to/etcd, OUT=DIR)"
	@echo "             SECURED=1 compares Quorate with TLS and users with Quorate without them"
	@echo "             EARLIER=/path/to/quorate compares with that program; ROUNDS=3 and SUBJECTS=quorate-same-client shorten a run"

setup:
	@scripts/setup

build: setup
	@scripts/announce-build
	$(CARGO) build --locked --workspace --bin quorate

build-trial: build
	$(CARGO) build --locked --workspace --example trial

demo: build
	$(BIN) demo

# Builds the whole workspace. A single package has other features, so its dependencies would be compiled again.
NAME ?= tour
example: build
	$(CARGO) build --locked --workspace --examples
	$(CARGO_TARGET_DIR)/debug/examples/$(NAME)

# The three tiers of tests: tests/README.md. `test` runs every test without `#[ignore = "slow: …"]`, and `test-slow` every
# test with it. So each test is in exactly one of the two. `check` is the quick part of `test`.
TEST = $(CARGO) test --locked --workspace --no-fail-fast
# Tests with members mostly wait. So the tests of these programs run together, as far as their turns allow.
TOGETHER = scripts/run-tests
# proptest cannot call `commit_seed` of the crate `chaos`, so it gets the commit's hash here.
export PROPTEST_RNG_SEED ?= $(shell printf %d 0x0$$(git rev-parse HEAD 2>/dev/null | cut -c1-8))

# TEST_RELEASED names a folder with the programs of released versions. Without it, the tests that need them are left out,
# and the last line says so.
override TEST_RELEASED := $(abspath $(TEST_RELEASED))
export TEST_RELEASED
RUNNABLE = $(if $(TEST_RELEASED),,--skip released_program)
# `make foreign` must have run.
WITH_MEMBERS = TEST_FOREIGN_INSTALLED=1 $(TOGETHER) "faults system in_process" $(RUNNABLE)
NOT_RUN = $(if $(TEST_RELEASED),,@echo "warning: NOT RUN without TEST_RELEASED: the tests named *released_program*; see make released" >&2)

check: setup
	@scripts/announce-build
	$(TEST) --lib --bins --test rules --test simulation
	$(TOGETHER) in_process

# `--no-run` also builds the examples, which some tests start.
test: check
	@scripts/setup tests
	$(TEST) --no-run
	$(TOGETHER) "faults system"
	$(TEST) --doc

test-slow: foreign test-sdk test-console
	@scripts/announce-build
	$(TEST) --no-run
	$(TEST) --lib --bins --test rules --test simulation -- --ignored
	$(WITH_MEMBERS) --ignored
	$(NOT_RUN)

released: setup
	scripts/released $(or $(TEST_RELEASED),$(CARGO_TARGET_DIR)/released)

audit:
	scripts/audit

# The union of `verify`, `test` and `test-slow`, with one build and both tiers in one pass. scripts/ci runs the stages.
ci:
	@scripts/ci
	$(NOT_RUN)

stage-setup: foreign
	@scripts/setup console

stage-build:
	@scripts/announce-build
	$(CARGO) build --locked --workspace --all-targets

stage-units:
	$(TEST) --lib --bins -- --include-ignored
	$(TEST) --doc

stage-simulation:
	$(TEST) --test rules --test simulation -- --include-ignored

stage-alone:
	TEST_GROUPS=alone $(WITH_MEMBERS) --include-ignored

stage-members:
	TEST_GROUPS="half light" $(WITH_MEMBERS) --include-ignored

# Each library has a Makefile with the same targets: sdk/README.md.
LANGUAGES ?= python go typescript java
SDK = $(abspath $(CARGO_TARGET_DIR))/sdk
# The starter belongs to Java, and has its application. sdk/rust packages the crate, whose tests are in the workspace.
STARTER = $(if $(filter java,$(LANGUAGES)),spring)
APPLICATIONS = rust $(LANGUAGES:java=spring)
for_folders = scripts/setup sdk && for language in $(or $(2),$(LANGUAGES)); do \
	$(1) OUT=$(SDK)/$$language QUORATE_BIN=$(abspath $(BIN)) || exit; done
each_library = $(call for_folders,$(MAKE) -C sdk/$$language $(1),$(2))
each_changed_library = $(call for_folders,scripts/sdk-check $(SDK)/$$language/passed $$language $(1),$(2))

sdk:
	@$(call each_library,package,rust $(LANGUAGES) $(STARTER))

test-sdk: build-conformance stage-sdk-lint stage-sdk-tests stage-conformance stage-applications

build-conformance: setup
	@scripts/announce-build
	$(CARGO) build --locked --workspace --bin quorate --bin quorate-conformance --bin quorate-adapter

# The adapters and the applications are built here, because they need no member either.
stage-sdk-lint:
	@$(call each_library,adapter)
	@$(call each_changed_library,verify)
	@$(call each_library,application,$(APPLICATIONS))
	@$(call each_library,verify,rust $(STARTER))

stage-sdk-tests:
	@$(call each_library,test,rust $(LANGUAGES) $(STARTER))
	@$(call each_changed_library,test-install)
	@$(call each_changed_library,test-released)

# The Rust library also works with members that know no fence, which the others must refuse.
stage-conformance:
	$(BIN)-conformance --quorate $(BIN) --adapter rust=$(BIN)-adapter --known-failure rust/old-member \
		$(foreach language,$(LANGUAGES),--adapter $(language)=$(SDK)/$(language)/adapter) \
		$(if $(filter python,$(LANGUAGES)),--planted python=$(SDK)/python/adapter)

stage-applications:
	$(MAKE) -C sdk/applications SDK=$(SDK) QUORATE_BIN=$(abspath $(BIN)) APPLICATIONS="$(APPLICATIONS)"

bench-sdk: build-trial
	$(TRIAL) put-overhead
	@$(call each_library,bench)

CONSOLE = scripts/setup console && $(MAKE) -C tests/console OUT=$(abspath $(CARGO_TARGET_DIR))/console QUORATE_BIN=$(abspath $(BIN))

test-console: build stage-console-lint stage-console-tests

stage-console-lint:
	@$(CONSOLE) verify

stage-console-tests:
	@scripts/foreign-clients $(CARGO_TARGET_DIR)/foreign-clients consul
	@$(CONSOLE) test CONSUL_BIN=$(abspath $(CARGO_TARGET_DIR))/foreign-clients/consul/bin/consul

screenshots: build
	@$(CONSOLE) screenshots

bench-console: build
	@$(CONSOLE) bench

bench-rules: build-trial release
	QUORATE_BINARY=$(abspath $(RELEASE)) $(TRIAL) rules $(EARLIER)

restart: build-trial
	$(TRIAL) restart 1
	$(TRIAL) restart 3

# Installs the programs and clients of the slow tests into the target folder.
foreign:
	@scripts/foreign-clients $(CARGO_TARGET_DIR)/foreign-clients

SEEDS ?= 1000
differential: build foreign
	QUORATE_SEEDS=$(SEEDS) $(CARGO) test --locked --workspace --test system -- --include-ignored --nocapture as_etcd_does as_zookeeper_does as_consul_does as_eureka_does

one-tree: build
	QUORATE_SEEDS=$(SEEDS) $(TEST) --test system -- --nocapture one_tree::random

two-teams: build
	QUORATE_SEEDS=$(SEEDS) $(TEST) --test system -- --nocapture two_teams::a_team

recoveries: build
	QUORATE_SEEDS=$(SEEDS) $(TEST) --test system -- --ignored --nocapture model::random_recoveries

SECONDS ?= 60
fuzz: setup
	@scripts/announce-build
	QUORATE_FUZZ_SECONDS=$(SECONDS) $(CARGO) test --locked --workspace --lib --bins -- --nocapture --test-threads 1 fuzz::

# Runs whole clusters, each in one thread: docs/internals/simulation.md. For many seeds, an optimised build saves time.
simulate: setup
	@scripts/announce-build
	$(if $(SEED),QUORATE_SEED=$(SEED),QUORATE_SEEDS=$(SEEDS)) $(if $(SCENARIO),QUORATE_SCENARIO=$(SCENARIO)) \
	$(if $(SEED),$(CARGO) test --workspace,scripts/optimised test --profile simulate --package quorate-server) \
	--locked --test simulation -- --include-ignored --nocapture $(if $(SCENARIO),scenarios_break,random_faults_break)

flaws: setup
	@scripts/announce-build
	QUORATE_BUGS=$(SEEDS) $(CARGO) test --locked --workspace --test simulation -- --include-ignored --nocapture every_planted_bug

# These three run for hours, and not in CI: docs/internals/testing.md.
HOURS ?= 1
MINUTES ?= $(shell expr $(HOURS) \* 60)
soak: build-trial
	$(TRIAL) soak $(MINUTES)

pauses: build-trial foreign
	$(TRIAL) pauses $(MINUTES)

busy: build
	QUORATE_MINUTES=$(MINUTES) $(TEST) --test faults -- --ignored --nocapture busy::

fleet: build
	QUORATE_MINUTES=1 $(TEST) --test faults -- --ignored --nocapture fleet::

buckets: build release
	QUORATE_BINARY=$(abspath $(RELEASE)) QUORATE_MEGABYTES=100,1000 $(TEST) --test system -- --ignored --nocapture buckets::

watchers: build release
	QUORATE_BINARY=$(abspath $(RELEASE)) QUORATE_WATCHERS=100000 $(TEST) --test faults -- --nocapture observers::each_watcher

memory: build release
	QUORATE_BINARY=$(abspath $(RELEASE)) QUORATE_WATCHERS=1000 $(TEST) --test system -- --ignored --nocapture memory::

verify: setup
	@scripts/announce-build
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps
	$(CARGO) test --locked --workspace --test rules tidy::

fix:
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

package bench: LTO = fat
release: setup
	LTO=$(LTO) scripts/optimised build --locked --release --package quorate-cli --package quorate-bench

release-tuned: setup
	scripts/release-tuned

docs:
	@scripts/docs $(CARGO_TARGET_DIR)/manual

# The manual comes first, so that a missing mdBook shows before the long build.
package: docs release
	scripts/package $(RELEASE) $(CARGO_TARGET_DIR)/package

bench: export AGAINST := $(AGAINST)
bench: export QUICK := $(QUICK)
bench: export WORKS := $(WORKS)
bench: export SECURED := $(SECURED)
bench: export EARLIER := $(EARLIER)
bench: export SUBJECTS := $(SUBJECTS)
bench: export ROUNDS := $(ROUNDS)
bench: export STEADY_SECONDS := $(STEADY_SECONDS)
bench: export PEER := $(PEER)
bench: export OUT := $(OUT)
bench: export DATA := $(DATA)
bench: release
	scripts/bench

clean:
	$(CARGO) clean
