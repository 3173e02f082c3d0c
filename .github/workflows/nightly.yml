name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The lints and the counts of instructions depend on the compiler.
  RUSTUP_TOOLCHAIN: "1.95.0"

jobs:
  long:
    runs-on: ubuntu-24.04
    # A hosted runner ends a job after 360 minutes.
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4, 5, 6]
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "0"
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build older commits.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          # Of all modules, this one needs the newest Go.
          go-version-file: testing/testkit/foreign/suites/go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v2
      # Each run chooses new seeds, and prints them.
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask test --long --part ${{ matrix.part }}/6

  quick:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15]
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v4
      - run: cargo xtask test
