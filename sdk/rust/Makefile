# Packages the crate `quorate`, and checks it as applications get it. Its source and its tests are in client/.
OUT ?= $(abspath ../../target/sdk/rust)
CARGO ?= cargo
QUORATE_BIN ?= quorate
export QUORATE_BIN
# These tests need members of their own.
unexport QUORATE_TEST_ENDPOINTS
# All builds share this folder. Without flags, builds for other systems share the macros and build scripts too.
override CARGO_TARGET_DIR := $(OUT)/target
export CARGO_TARGET_DIR
export RUSTFLAGS :=
export CARGO_INCREMENTAL := 0
export CARGO_PROFILE_DEV_DEBUG := false

MACOS := aarch64-apple-darwin
WINDOWS := x86_64-pc-windows-msvc
# The unpacked crates and a copy of the application, in the layout of the repository.
SOURCE := $(OUT)/source
PATCH := --config 'patch.crates-io.quorate-proto.path="$(SOURCE)/proto"'
# Only `test` needs the feature. With it everywhere, the dependencies are compiled once.
GREETER := $(PATCH) --locked --features library-tests --manifest-path $(SOURCE)/sdk/rust/greeter/Cargo.toml
VARIANT := $(SOURCE)/sdk/rust/variant

.PHONY: package source application test test-manual verify generate

package:
	rm -rf $(OUT)/dist $(OUT)/target/package && mkdir -p $(OUT)/dist
	$(CARGO) package --quiet --locked --allow-dirty --no-verify --exclude-lockfile -p quorate-proto -p quorate
	cp $(OUT)/target/package/*.crate $(OUT)/dist

# Cargo compares the times of files. So a folder is replaced only if its content differs, and then gets new times.
source: package
	rm -rf $(OUT)/fresh && mkdir -p $(addprefix $(OUT)/fresh/,client proto sdk/rust/greeter) $(SOURCE)/sdk/rust
	tar -xmf $(OUT)/dist/quorate-[0-9]*.crate --strip-components 1 -C $(OUT)/fresh/client
	tar -xmf $(OUT)/dist/quorate-proto-*.crate --strip-components 1 -C $(OUT)/fresh/proto
	cp -R greeter/Cargo.* greeter/src $(OUT)/fresh/sdk/rust/greeter
	@for part in client proto sdk/rust/greeter; do \
		diff -r -x .cargo_vcs_info.json $(OUT)/fresh/$$part $(SOURCE)/$$part >/dev/null 2>&1 \
			|| { rm -rf $(SOURCE)/$$part && mv $(OUT)/fresh/$$part $(SOURCE)/$$part; } || exit; done

application: source
	$(CARGO) build $(GREETER)
	install -D $(OUT)/target/debug/greeter $(OUT)/application/run
	install -D $(OUT)/target/debug/orders $(OUT)/orders/run

test: application
	$(OUT)/target/debug/tonic_tls
	$(OUT)/target/debug/readme

test-manual: source
	SOURCE=$(SOURCE) ../../scripts/previous-manual rust

# Gives the application the versions of the workspace. Run it after a change of dependencies or of the version.
generate:
	cp ../../Cargo.lock greeter/Cargo.lock
	$(CARGO) update --quiet --workspace --manifest-path greeter/Cargo.toml

# Checks the library with these features for another system. The manifest of the application selects the features of
# the dependencies, so that the macros are not compiled again. No provider is chosen, because it needs that system's C compiler.
check = sed '/^quorate = /s/ }/, default-features = false, features = [$(foreach each,$(2),"$(each)",)] }/' \
	greeter/Cargo.toml >$(VARIANT)/Cargo.toml \
	&& $(CARGO) rustc $(PATCH) --manifest-path $(VARIANT)/Cargo.toml -p quorate --profile check --target $(1) -- -D warnings
# Fails if the dependencies of the library, or their features, match the pattern.
lacks = $(CARGO) tree --locked -p quorate --edges normal --prefix none --format '{p} {f}' $(2) >$(OUT)/tree \
	&& ! grep -E '$(1)' $(OUT)/tree

# `cargo clippy` would check all dependencies again. As a wrapper, clippy uses those of the build.
# It looks for its settings in the parent folders, so the empty file hides those of a clone around OUT.
verify: source
	touch $(SOURCE)/clippy.toml
	rustfmt --edition 2024 --check greeter/src/main.rs greeter/src/bin/*.rs
	for program in greeter orders readme tonic_tls; do RUSTC_WORKSPACE_WRAPPER=clippy-driver \
		$(CARGO) rustc $(GREETER) --bin $$program -- -W clippy::pedantic -D warnings || exit; done
	$(call lacks,max_level|^axum|^tonic .*server|^aws-lc)
	$(call lacks,^ring|^aws-lc|^serde|^tempfile,--no-default-features)
	$(call lacks,^ring,--no-default-features --features aws-lc-rs)
	@for target in $(MACOS) $(WINDOWS); do \
		test -d "$$(rustc --print target-libdir --target $$target)" || rustup target add $$target || exit; done
	rm -rf $(VARIANT) && cp -R $(SOURCE)/sdk/rust/greeter $(VARIANT)
	$(call check,$(MACOS),)
	$(call check,$(MACOS),http)
	$(call check,$(MACOS),serde)
	$(call check,$(WINDOWS),http serde testing)
