# The commands of the project. `make demo` and `make test` do all the set-up on a fresh Debian machine with cargo.
#
# RocksDB is compiled from source once, which takes some minutes (scripts/c++). All commands here use one profile and
# one set of features, so that it is not compiled again. scripts/stages has the stages of the tests, and scripts/trial the trials.

CARGO ?= cargo
export CARGO_TARGET_DIR ?= $(CURDIR)/target
BIN = $(CARGO_TARGET_DIR)/debug/quorate
RELEASE = $(CARGO_TARGET_DIR)/optimised/release/quorate

.DEFAULT_GOAL := help
.PHONY: help setup build demo example check test verify fix gate test-affected test-slow ci stage released audit trial soak
.PHONY: sdk test-sdk test-console screenshots release release-tuned docs mdbook package cost bench clean
# Prerequisites run in their order, also with -j.
.NOTPARALLEL:

help:
	@echo "make demo                 build, and show three members at work"
	@echo "make build                only build target/debug/quorate"
	@echo "make example NAME=tour    run a program of examples/"
	@echo "make check                the quick tests"
	@echo "make test                 the same, and the tests with real processes"
	@echo "make verify               Rust's lints; make fix repairs what it can"
	@echo "make gate                 all lints, and make test; .ci/run runs it"
	@echo "make test-affected        the slow tests for the changes since BASE=main"
	@echo "make test-slow            all slow tests; needs root and micromamba"
	@echo "make test-sdk             test the libraries, or LANGUAGES=python"
	@echo "make test-console         test the console; make screenshots renews pictures"
	@echo "make ci                   everything, with a new TEST_SEED"
	@echo "make stage NAME=arm64     one stage of make ci; without NAME, list them"
	@echo "make trial NAME=fuzz      a long search or measurement; without NAME, list them"
	@echo "make bench                compare with other systems: bench/README.md"
	@echo "make cost                 count the instructions of frequent operations"
	@echo "make release              the optimised program; release-tuned is faster"
	@echo "make package              a Debian package and a tarball, also for ARCH=arm64"
	@echo "make sdk                  the crates, the wheel, the npm tarball and the jars"
	@echo "make docs                 the manual as a site; needs micromamba"
	@echo "make released             the programs of earlier releases, for TEST_RELEASED"
	@echo "make audit                check the licences and advisories of dependencies"

setup:
	@scripts/setup

# With --workspace, the dependencies have the features of the tests. --bin compiles only the crates that this program needs.
build:
	@scripts/setup build
	@scripts/announce-build
	$(CARGO) build --locked --workspace --bin quorate

demo: build
	$(BIN) demo

# Builds the whole workspace. A single package has other features, so its dependencies would be compiled again.
example: setup build
	$(CARGO) build --locked --workspace --examples
	$(CARGO_TARGET_DIR)/debug/examples/$(or $(NAME),tour)

# Without TEST_SEED, each run tries the same cases. The targets that search for new faults draw a seed.
NEW_SEED := $(or $(TEST_SEED),$(strip $(shell od -An -N4 -tu4 /dev/urandom)))
ci trial soak: export TEST_SEED = $(NEW_SEED)
export PROPTEST_RNG_SEED ?= $(or $(TEST_SEED),1)

# TEST_RELEASED names a folder with the programs of released versions. Without it, the tests that need them are left out,
# and the last line says so.
override TEST_RELEASED := $(abspath $(TEST_RELEASED))
export TEST_RELEASED
# The same holds for a test that older kernels cannot run.
LARGE_SECTORS = $(wildcard /sys/fs/ext4/features/blocksize_gt_pagesize)
NOT_RUN = @$(if $(LARGE_SECTORS),,echo "warning: NOT RUN with this kernel: the test with sectors of 16 KiB" >&2;) \
	$(if $(TEST_RELEASED),true,echo "warning: NOT RUN without TEST_RELEASED: the tests named *released_program*; see make released" >&2)

# The tiers of tests: tests/README.md. `check` is the quick part of `test`. scripts/run-tests needs GNU's tools.
check: setup
	@scripts/announce-build
ifeq ($(shell uname -s),Darwin)
	$(CARGO) test --locked --workspace --no-fail-fast --lib --bins --test rules --test simulation --test in_process
else
	TEST_ONLY='^([^ ]*/|rules|simulation|in_process) ' scripts/run-tests all
endif

test verify cost:
	@scripts/stages $@

fix:
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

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

# The gate and all groups in one pass, with the documentation of all crates.
ci:
	@scripts/ci all
	$(NOT_RUN)

# Without MAKEFLAGS, NAME does not override the variable of that name in a library's Makefile.
stage:
	@MAKEFLAGS= scripts/stages $(NAME)

# SECONDS is a clock in bash.
trial:
	@MAKEFLAGS= FUZZ_SECONDS=$(SECONDS) scripts/trial $(NAME)

soak:
	@scripts/trial soak

LANGUAGES ?= python go typescript java
sdk:
	@scripts/make-in package $(addprefix sdk/,rust $(LANGUAGES) $(if $(filter java,$(LANGUAGES)),spring))

test-sdk:
	@scripts/stages build sdk-lint sdk-build sdk-tests conformance applications

test-console: build
	@scripts/stages console-lint console-tests

screenshots: build
	@scripts/make-in screenshots tests/console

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
	scripts/package $(CARGO_TARGET_DIR)/arm64/optimised/aarch64-unknown-linux-gnu/release/quorate $(CARGO_TARGET_DIR)/package
else
package:
	$(error ARCH is "$(ARCH)", but this machine builds only for $(sort $(OWN_ARCH) arm64))
endif

# The variables of the command line reach the script: bench/README.md.
bench: $(OPTIMISED)
	scripts/bench

clean:
	$(CARGO) clean
