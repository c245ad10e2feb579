# Each check is a target of the Makefile, so it runs the same way in a clone.
# `make test-slow` is not here: it boots a Debian system, mounts disks and makes network namespaces. .ci/run has it.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

env:
  # The `rust-version` of Cargo.toml. A newer clippy has further lints.
  RUSTUP_TOOLCHAIN: 1.95.0
  CARGO_INCREMENTAL: 0

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests compare Quorate with the etcd of Debian 12. They also need an init process, which reaps orphans.
    container:
      image: rust:1.95.0-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt --no-self-update
      - run: make verify
      - run: make test

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - run: make audit
