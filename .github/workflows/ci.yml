name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Each night, and on request, all parts run.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 90 || 240 }}
    # The script runs as root: it installs missing packages, and mounts a small file system in a namespace of its own.
    container:
      # Debian 12 has PostgreSQL 15, the oldest version that the tests cover.
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # The checks of compatibility build programs of older commits.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: .ci/run
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: .ci/run full

  # Fresh seeds of the mixed world, on all cores. A failure prints the command that repeats it.
  search:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: cargo sim-sweep world --seconds 3600 --keep-going

  # The tests need Linux, so this job only builds, and starts two programs.
  macos:
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install
      - run: cargo run --locked --example arithmetic -- --help
      - run: cargo run --locked -p lovebird-tool -- --help
      - run: cargo build --locked -p lovebird-sqlite -p lovebird-redb -p lovebird-postgres
