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

      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version

      - uses: actions/setup-go@v6
        with:
          go-version-file: examples/amqp/go/go.mod
          cache: false

      - uses: actions/setup-node@v6
        with:
          node-version-file: tests/browser/package.json

      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25

      - name: Install Maven 3.10 with the runner's older one
        working-directory: ${{ runner.temp }}
        run: |
          mvn --batch-mode --quiet dependency:unpack -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory="$RUNNER_TEMP"
          echo "$RUNNER_TEMP/apache-maven-3.10.3/bin" >> "$GITHUB_PATH"

      # The suite `linters` installs ShellCheck with it, because the runner's is older.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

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

  # This suite builds the last release from its commit, so it cannot be part of .ci/run, which must not need the history.
  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false

      - name: Install the oldest supported Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"

      - name: Upgrade a cluster of the last release
        run: cargo xtask check --strict upgrade
