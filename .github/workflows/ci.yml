name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The script runs as root: it installs missing packages, and mounts a small file system in a namespace of its own.
    container:
      image: rust:1.95
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # The checks of compatibility build programs of older commits.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
