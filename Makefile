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
.PHONY: help setup build demo example check test test-slow sdk test-sdk growth bench-sdk test-console screenshots bench-console bench-rules bench-logins split flaws foreign differential one-tree two-teams recoveries rollouts schemas fuzz simulate soak pauses busy fleet buckets watchers memory verify fix restart release release-tuned package bench cost clean
.PHONY: gate test-affected ci docs mdbook released audit build-trial stage-tools stage-setup stage-build stage-lint stage-units stage-simulation
.PHONY: stage-alone stage-members stage-slow stage-workflows stage-sdk-lint stage-sdk-changed stage-sdk-build stage-sdk-tests stage-conformance
.PHONY: test-arm64 check-macos test-portable stage-arm64 stage-macos stage-portable stage-applications stage-console-lint stage-console-tests
# Prerequisites run in their order, also with -j.
.NOTPARALLEL:

help:
	@echo "make demo    build, then show a three-member cluster at work on this machine"
	@echo "make example NAME=leader_election  run a program of examples/ against the cluster of QUORATE_ENDPOINTS"
	@echo "make check   the quick tests: units, rules, members in one process, a few simulated runs"
	@echo "make test    the same, and the tests with real processes; needs only cargo and Debian's packages"
	@echo "make gate    the lints of all languages, and make test; .ci/run runs it in a folder that all clones share"
	@echo "make test-affected BASE=main  the groups of slow tests whose files differ from that commit; GROUPS=\"etcd go\" names them"
	@echo "make test-slow  all these groups: planted bugs, full disks, partitions, packages, other languages; needs root and micromamba"
	@echo "make ci      everything, with new seeds; TEST_SEED=7 repeats those of a run"
	@echo "make test-arm64  build for arm64, and run the demo, the stored formats and a mixed cluster under qemu"
	@echo "make check-macos  run clippy for macOS on Linux; make test-portable runs the forms that macOS uses"
	@echo "make released  build the programs of released versions in $(CARGO_TARGET_DIR)/released; name it in TEST_RELEASED"
	@echo "make audit   check the licences and advisories of the dependencies"
	@echo "make sdk     build the crates, the wheel, the npm tarball and the jars in $(CARGO_TARGET_DIR)/sdk/*/dist"
	@echo "make test-sdk  lint and test the client libraries (LANGUAGES=python for one)"
	@echo "make growth ROUNDS=20000  repeat each object of each library, and print its memory early and late"
	@echo "make bench-sdk  compare each library with its bare stub"
	@echo "make test-console  lint the web console, and drive it in Chromium"
	@echo "make screenshots  renew the pictures of the console in docs/pictures"
	@echo "make bench-console  compare the first page of a large directory with that of a small one"
	@echo "make bench-rules  the CPU time of a put below 1 000 rules, and a list of 10 000 readers; EARLIER=/path/to/quorate adds that program"
	@echo "make bench-logins  the CPU time of a read with a JWT, against one with an API token"
	@echo "make split KEYS=1000000  the time and the memory of moving a subtree to another cluster"
	@echo "make differential SEEDS=1000  compare more random requests with Debian's etcd, ZooKeeper and Consul"
	@echo "make one-tree SEEDS=1000  run more random sequences of tools on a tree that all doors have filled"
	@echo "make two-teams SEEDS=1000  run more random requests of two teams that choose the same names"
	@echo "make recoveries SEEDS=200  run more random sequences of backups, restores, failovers and rollbacks"
	@echo "make rollouts SEEDS=10000  judge good and bad values in more generated fleets"
	@echo "make schemas STORE=FOLDER SUITE=FOLDER  try the schemas of rules on copies of SchemaStore and of JSON Schema's test suite"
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
	@echo "             LTO=fat builds a faster one"
	@echo "make release-tuned  the fastest one, for package and bench; it builds twice, which their LTO=thin or LTO=fat avoids"
	@echo "make docs    build the manual as a site with a search, in $(CARGO_TARGET_DIR)/manual/html; needs micromamba"
	@echo "make package build a Debian package and a tarball in $(CARGO_TARGET_DIR)/package; ARCH=arm64 builds them for arm64"
	@echo "make bench   compare with etcd, ZooKeeper, Consul and Eureka (AGAINST=consul, QUICK=1, WORKS=put-64,get-64, PEER=/path/to/etcd, OUT=DIR)"
	@echo "             SECURED=1 compares Quorate with TLS and users with Quorate without them"
	@echo "             EARLIER=/path/to/quorate compares with that program; ROUNDS=3 and SUBJECTS=quorate-same-client shorten a run"
	@echo "make cost    count the instructions and allocations of frequent operations (WORKS=set-data); RECORD=1 accepts the counts"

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

# The tiers of tests: tests/README.md. `test` runs every test without `#[ignore = "slow: …"]`. Each test with it is in a group of
# tests/groups.txt. `check` is the quick part of `test`.
TEST = $(CARGO) test --locked --workspace --no-fail-fast
# Tests with members mostly wait. So the tests of all programs run together, as far as their turns allow.
TOGETHER = scripts/run-tests all

# Without TEST_SEED, each run tries the same cases. The targets that search for new faults draw a seed.
NEW_SEED := $(or $(TEST_SEED),$(strip $(shell od -An -N4 -tu4 /dev/urandom)))
ci differential one-tree two-teams recoveries rollouts simulate flaws soak pauses: export TEST_SEED = $(NEW_SEED)
export PROPTEST_RNG_SEED ?= $(or $(TEST_SEED),1)

# TEST_RELEASED names a folder with the programs of released versions. Without it, the tests that need them are left out,
# and the last line says so.
override TEST_RELEASED := $(abspath $(TEST_RELEASED))
export TEST_RELEASED
# The same holds for a test that older kernels cannot run.
LARGE_SECTORS = $(wildcard /sys/fs/ext4/features/blocksize_gt_pagesize)
# Only `test-arm64` has the program for its test.
RUNNABLE = --skip arm64_program $(if $(TEST_RELEASED),,--skip released_program) $(if $(LARGE_SECTORS),,--skip sectors_of_16_kib)
# `make foreign` must have run.
WITH_SLOW = TEST_FOREIGN_INSTALLED=1 $(TOGETHER) $(RUNNABLE)
NOT_RUN = @$(if $(LARGE_SECTORS),,echo "warning: NOT RUN with this kernel: the test with sectors of 16 KiB" >&2;) \
	$(if $(TEST_RELEASED),true,echo "warning: NOT RUN without TEST_RELEASED: the tests named *released_program*; see make released" >&2)

# scripts/run-tests needs GNU's tools.
check: setup
	@scripts/announce-build
ifeq ($(shell uname -s),Darwin)
	$(TEST) --lib --bins --test rules --test simulation --test in_process
else
	TEST_ONLY='^([^ ]*/|rules|simulation|in_process) ' $(TOGETHER)
endif

test:
	@scripts/setup tests
	@scripts/announce-build
	$(TOGETHER)
	$(TEST) --doc

gate:
	@scripts/ci gate

BASE ?= origin/main
test-affected:
	@groups="$(or $(GROUPS),$$(scripts/test-groups affected '$(BASE)'))" && scripts/ci groups $$groups
	$(NOT_RUN)

test-slow:
	@scripts/ci groups $$(scripts/test-groups names)
	$(NOT_RUN)

released: setup
	scripts/released $(or $(TEST_RELEASED),$(CARGO_TARGET_DIR)/released)

audit:
	scripts/audit

# The gate and all groups in one pass, with the documentation of all crates. scripts/ci runs the stages.
ci:
	@scripts/ci all
	$(NOT_RUN)

stage-tools:
	@scripts/setup tests && scripts/setup sdk

stage-setup: foreign
	@scripts/setup console

# This builds `quorate` and the examples too.
stage-build: setup
	@scripts/announce-build
	$(TEST) --no-run

# Only these two crates have readers outside this repository. `verify` checks the documentation of all.
DOCUMENTED = --package quorate --package quorate-proto
stage-lint:
	@scripts/setup lints
	@scripts/announce-build
	$(CARGO) fmt --all --check
	shellcheck .ci/run scripts/ci scripts/cross scripts/previous-manual scripts/release-tuned scripts/run-tests scripts/sdk-check scripts/test-groups tests/conformance/rules/build
	shellcheck tests/conformance/dubbo/build tests/conformance/rabbitmq/build
	shellcheck --external-sources --check-sourced $(addprefix tests/package/,containers.sh debian.sh engine.sh image.sh run.sh)
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps $(DOCUMENTED)

stage-workflows:
	@scripts/foreign-clients $(CARGO_TARGET_DIR)/foreign-clients actionlint
	$(CARGO_TARGET_DIR)/foreign-clients/actionlint/bin/actionlint .github/workflows/*.yml

stage-units:
	TEST_LANES=units $(WITH_SLOW) --include-ignored
	$(TEST) --doc

stage-simulation:
	TEST_LANES=computing $(WITH_SLOW) --include-ignored

stage-alone:
	TEST_LANES=alone $(WITH_SLOW) --include-ignored

stage-members:
	TEST_LANES="half light" $(WITH_SLOW) --include-ignored

stage-slow:
	$(WITH_SLOW) --ignored

# Other platforms: docs/reference/platforms.md.
ARM64_TARGET = aarch64-unknown-linux-gnu
ARM64_BIN = $(abspath $(CARGO_TARGET_DIR))/arm64/$(ARM64_TARGET)/debug/quorate
test-arm64: stage-build stage-arm64
check-macos: setup stage-macos
test-portable: stage-build stage-portable

# qemu does not report a missing program to its parent, and lacks an option of IPv6.
NOT_UNDER_QEMU = a_missing_program_gets_advice the_exit_code_of_a_script_is_its_status an_answer_may_leave_in_fragments
# Kernels for arm64 have pages of 4, 16 or 64 KiB.
stage-arm64: mdbook
	scripts/cross arm64 $(CARGO) build --locked --workspace --bin quorate
	scripts/cross arm64 $(TEST) --lib --test rules -- $(addprefix --skip=,$(NOT_UNDER_QEMU))
	for bytes in 4096 16384 65536; do QEMU_PAGESIZE=$$bytes scripts/cross emulated $(ARM64_BIN) demo || exit; done
	QUORATE_BINARY=$(ARM64_BIN) scripts/cross emulated scripts/run-tests system released::data::
	TEST_ARM64=$(ARM64_BIN) scripts/cross emulated scripts/run-tests faults --ignored arm64_program
	scripts/package $(ARM64_BIN) $(CARGO_TARGET_DIR)/arm64/package
	dpkg-deb --field $(CARGO_TARGET_DIR)/arm64/package/quorate_*_arm64.deb Depends | grep --invert-match arm64

stage-macos:
	scripts/cross macos cargo clippy --locked --workspace --all-targets --keep-going -- -D warnings

stage-portable:
	@scripts/setup tests
	TEST_PORTABLE=1 TEST_ONLY='^(cli/|server/consensus/ |system (signals|holding|follow|once|demo|serve|files|broken_output)::)' $(TOGETHER)

# Each library has a Makefile with the same targets: sdk/README.md.
LANGUAGES ?= python go typescript java
SDK = $(abspath $(CARGO_TARGET_DIR))/sdk
# The starter belongs to Java, and has its application. sdk/rust packages the crate, whose tests are in the workspace.
STARTER = $(if $(filter java,$(LANGUAGES)),spring)
LIBRARIES = rust $(LANGUAGES) $(STARTER)
APPLICATIONS = rust $(LANGUAGES:java=spring)
for_folders = scripts/setup sdk && for language in $(or $(2),$(LANGUAGES)); do \
	$(1) OUT=$(SDK)/$$language QUORATE_BIN=$(abspath $(BIN)) || exit; done
each_library = $(call for_folders,$(MAKE) -C sdk/$$language $(1),$(2))
each_changed_library = $(call for_folders,scripts/sdk-check $(SDK)/$$language/passed sdk/$$language $(1),$(2))

sdk:
	@$(call each_library,package,$(LIBRARIES))

test-sdk: stage-build stage-sdk-lint stage-sdk-build stage-sdk-tests stage-conformance stage-applications

stage-sdk-lint:
	@$(call each_changed_library,verify,$(LIBRARIES) applications)

stage-sdk-changed:
	@$(call each_changed_library,test,$(LIBRARIES))

# `cargo test` leaves out the programs of the conformance suite. With --tests, the dependencies have the same features as there.
stage-sdk-build:
	$(CARGO) build --locked --workspace --bins --tests
	@$(call each_library,adapter)
	@$(call each_library,application,$(APPLICATIONS))

stage-sdk-tests:
	@$(call each_library,test,$(LIBRARIES))
	@$(if $(STARTER),$(call each_library,test-growth,$(STARTER)))
	@$(call each_changed_library,test-install)
	@$(call each_library,test-manual,rust $(LANGUAGES))

stage-conformance:
	$(BIN)-conformance --quorate $(BIN) --adapter rust=$(BIN)-adapter \
		$(foreach language,$(LANGUAGES),--adapter $(language)=$(SDK)/$(language)/adapter) \
		$(if $(filter python,$(LANGUAGES)),--planted python=$(SDK)/python/adapter)
	$(if $(filter python,$(LANGUAGES)),$(PYTHON_GROWTH))

# Python's usual adapter has the form for asyncio, and this one the form for threads.
PYTHON_GROWTH = $(BIN)-conformance --quorate $(BIN) --adapter python-plain=$(SDK)/python/adapter-plain growth

growth: export QUORATE_ROUNDS = $(or $(ROUNDS),20000)
growth: stage-build stage-sdk-build
	$(BIN)-conformance --quorate $(BIN) --adapter rust=$(BIN)-adapter \
		$(foreach language,$(LANGUAGES),--adapter $(language)=$(SDK)/$(language)/adapter) growth
	$(if $(filter python,$(LANGUAGES)),$(PYTHON_GROWTH))

stage-applications:
	$(MAKE) -C sdk/applications test SDK=$(SDK) QUORATE_BIN=$(abspath $(BIN)) APPLICATIONS="$(APPLICATIONS)"

bench-sdk: build-trial
	$(TRIAL) put-overhead
	@$(call each_library,bench)

CONSOLE_OUT = $(abspath $(CARGO_TARGET_DIR))/console
CONSOLE = scripts/setup console && $(MAKE) -C tests/console OUT=$(CONSOLE_OUT) QUORATE_BIN=$(abspath $(BIN))

test-console: build stage-console-lint stage-console-tests

stage-console-lint:
	@scripts/setup sdk && scripts/sdk-check $(CONSOLE_OUT)/passed tests/console verify OUT=$(CONSOLE_OUT)

stage-console-tests:
	@scripts/foreign-clients $(CARGO_TARGET_DIR)/foreign-clients consul
	@$(CONSOLE) test CONSUL_BIN=$(abspath $(CARGO_TARGET_DIR))/foreign-clients/consul/bin/consul

screenshots: build
	@$(CONSOLE) screenshots

bench-console: build
	@$(CONSOLE) bench

bench-rules: build-trial release
	QUORATE_BINARY=$(abspath $(RELEASE)) $(TRIAL) rules $(EARLIER)

bench-logins: build-trial release
	QUORATE_BINARY=$(abspath $(RELEASE)) $(TRIAL) logins

KEYS ?= 1000000
split: build-trial release
	QUORATE_BINARY=$(abspath $(RELEASE)) $(TRIAL) split $(KEYS)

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
	QUORATE_SEEDS=$(SEEDS) $(TEST) --test system -- --ignored --nocapture one_tree::random

two-teams: build
	QUORATE_SEEDS=$(SEEDS) $(TEST) --test system -- --ignored --nocapture two_teams::a_team

recoveries: build
	QUORATE_SEEDS=$(SEEDS) $(TEST) --test system -- --ignored --nocapture model::random_recoveries

rollouts: build
	QUORATE_SEEDS=$(SEEDS) $(TEST) --lib -- --nocapture judge::tests::generated

schemas: setup
	@scripts/announce-build
	$(CARGO) build --locked --workspace --example schemas
	$(CARGO_TARGET_DIR)/debug/examples/schemas $(STORE) $(SUITE)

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
	QUORATE_BINARY=$(abspath $(RELEASE)) QUORATE_WATCHERS=100000 $(TEST) --test faults -- --ignored --nocapture observers::each_watcher

memory: build release
	QUORATE_BINARY=$(abspath $(RELEASE)) QUORATE_WATCHERS=1000 $(TEST) --test system -- --ignored --nocapture memory::

verify: DOCUMENTED = --workspace
verify: setup stage-lint
	$(CARGO) test --locked --workspace --test rules tidy::

fix:
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

# Packages and benchmarks have the tuned program, unless LTO names a quicker build.
OPTIMISED = $(if $(LTO),release,release-tuned)
release: setup
	LTO=$(LTO) scripts/optimised build --locked --release --package quorate-cli --package quorate-bench

release-tuned: setup
	scripts/release-tuned

docs:
	@scripts/docs $(CARGO_TARGET_DIR)/manual

mdbook:
	@[ -n "$$MDBOOK" ] || scripts/foreign-clients $(CARGO_TARGET_DIR)/foreign-clients mdbook

OWN_ARCH = $(subst x86_64,amd64,$(subst aarch64,arm64,$(shell uname -m)))
ARCH = $(OWN_ARCH)
WANTED_ARCH = $(subst x86_64,amd64,$(subst aarch64,arm64,$(ARCH)))
# mdBook comes first, so that its absence shows before the long build.
ifeq ($(WANTED_ARCH),$(OWN_ARCH))
package: mdbook $(OPTIMISED)
	scripts/package $(RELEASE) $(CARGO_TARGET_DIR)/package
else ifeq ($(WANTED_ARCH),arm64)
package: mdbook
	scripts/cross arm64 $(MAKE) release LTO=$(or $(LTO),fat)
	scripts/package $(CARGO_TARGET_DIR)/arm64/optimised/$(ARM64_TARGET)/release/quorate $(CARGO_TARGET_DIR)/package
else
package:
	$(error ARCH is "$(ARCH)", but this machine builds only for $(sort $(OWN_ARCH) arm64))
endif

# The program is not that of `make release`, whose build takes too long after each edit: bench/README.md.
COST = $(CARGO_TARGET_DIR)/optimised/cost
cost:
	@scripts/setup cost
	scripts/optimised build --locked --profile cost --package quorate-cli --package quorate-bench
	$(COST)/quorate-bench --quorate $(COST)/quorate --cost bench/cost.txt --out $(CARGO_TARGET_DIR)/cost \
		$(if $(WORKS),--works $(WORKS)) $(if $(RECORD),--record)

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
bench: $(OPTIMISED)
	scripts/bench

clean:
	$(CARGO) clean
