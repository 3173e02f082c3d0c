name: Test

on:
  push:
    branches: [main]
  pull_request:
  # release.yml runs these jobs before it publishes.
  workflow_call:

permissions:
  contents: read

env:
  # The lints and the counts of instructions depend on the compiler.
  RUSTUP_TOOLCHAIN: "1.95.0"

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build an older commit.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version-file: examples/go/go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v2
      - name: Download the test scripts of etcd's raft
        working-directory: testing/testkit/foreign/go-etcd
        run: |
          go mod download go.etcd.io/raft/v3
          echo "FERRITE_RAFT_SCRIPTS=$(go list -m -f '{{.Dir}}' go.etcd.io/raft/v3)/testdata" >> "$GITHUB_ENV"
      # The tests make network namespaces, and install packages.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run

  cross:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        system: [arm64, macos]
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask cross ${{ matrix.system }}
