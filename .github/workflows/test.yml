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
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v7
        with:
          # The tests of upgrades build an older commit.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - name: Install Maven with the older one of the runner
        env:
          VERSION: "3.10.3"
        run: |
          mvn --quiet --batch-mode dependency:copy -DoutputDirectory="$RUNNER_TEMP" \
            -Dartifact="org.apache.maven:apache-maven:$VERSION:tar.gz:bin"
          tar -xzf "$RUNNER_TEMP/apache-maven-$VERSION-bin.tar.gz" -C "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/apache-maven-$VERSION/bin" >> "$GITHUB_PATH"
      - uses: mamba-org/setup-micromamba@v3
      - name: Download the test scripts of etcd's raft
        working-directory: testing/testkit/foreign/go-etcd
        run: |
          go mod download go.etcd.io/raft/v3
          echo "FERRITE_RAFT_SCRIPTS=$(go list -m -f '{{.Dir}}' go.etcd.io/raft/v3)/testdata" >> "$GITHUB_ENV"
      - name: Link against the glibc of Debian 12, in which tests run the programs
        run: cargo run --locked -p ferrite-dev -- sysroot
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
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask cross ${{ matrix.system }}
