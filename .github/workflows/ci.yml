name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Install the oldest supported Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"

      - name: Install the tools that the runner lacks
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends prometheus
          cargo install --locked cargo-deny
          cargo fetch --locked
          cargo deny fetch db

      # Some tests need root, to create namespaces and to mount file systems.
      - name: Run all checks
        env:
          CHROMIUM: /usr/bin/google-chrome
        run: |
          sudo git config --system --add safe.directory '*'
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run --strict
