# A tag such as v0.7.0 builds the packages, the images and the program for macOS. They become a draft of a release, with checksums.
# A run by hand only keeps them as artifacts.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  # Debian 12 has the oldest C runtime that the packages support.
  packages:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      image: rust:1.95.0-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make package
      - run: apt-get update && apt-get install --yes --no-install-recommends ./target/package/quorate_*.deb && quorate demo
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.arch }}
          path: target/package/quorate*
          if-no-files-found: error

  images:
    needs: packages
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ matrix.arch }}
          path: target/package
      - name: Build the image, and run the demo in it
        shell: bash
        run: |
          version="$(dpkg-deb --field target/package/quorate_*.deb Version)"
          docker build --file deploy/Dockerfile --build-arg "VERSION=$version" --tag "quorate:$version" --tag quorate \
            --label "org.opencontainers.image.version=$version" --label "org.opencontainers.image.revision=$GITHUB_SHA" target/package
          docker run --rm quorate demo
          docker save "quorate:$version" quorate:latest | gzip >"quorate-$version-image-$ARCH.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.arch }}
          path: quorate-*-image-*.tar.gz
          if-no-files-found: error

  macos:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - run: scripts/setup build && cargo build --locked --release --package quorate-cli
      - run: target/release/quorate demo
      - name: Pack the program
        shell: bash
        run: |
          name="quorate-$(target/release/quorate --version | cut -d ' ' -f 2)-macos-arm64"
          mkdir "$name"
          cp target/release/quorate LICENSE "$name"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: quorate-*-macos-arm64.tar.gz
          if-no-files-found: error

  release:
    needs: [images, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: files
          merge-multiple: true
      # scripts/notices needs GNU's tools, so it runs here.
      - name: Add the notices to the program for macOS
        shell: bash
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
          name="$(basename files/quorate-*-macos-arm64.tar.gz .tar.gz)"
          tar --extract --file "files/$name.tar.gz"
          CARGO_BUILD_TARGET=aarch64-apple-darwin scripts/notices >"$name/NOTICES"
          tar --create --gzip --owner 0 --group 0 --file "files/$name.tar.gz" "$name"
      - run: sha256sum quorate* >SHA256SUMS
        working-directory: files
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: files
      - if: github.ref_type == 'tag'
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md lists the changes." files/*
        env:
          GH_TOKEN: ${{ github.token }}
