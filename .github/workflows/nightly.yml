name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The lints and the counts of instructions depend on the compiler.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  long:
    runs-on: ubuntu-24.04
    # A hosted runner ends a job after 360 minutes.
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        tests: [simulator, --part=1/6, --part=2/6, --part=3/6, --part=4/6, --part=5/6, --part=6/6]
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "0"
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v7
        with:
          # The tests of upgrades build older commits.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
      # Each run chooses new seeds, and prints them.
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask test --long ${{ matrix.tests }}
        # A run that hangs leaves time for the next step.
        timeout-minutes: 335
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: long-${{ strategy.job-index }}
          path: |
            target/*.log
            testing/fuzz/regressions

  # A hosted runner cannot run a kubelet. The variable has the label of a runner that can, and whose jobs run as root.
  kubelet:
    if: vars.KUBELET_RUNNER != ''
    runs-on: ${{ vars.KUBELET_RUNNER }}
    timeout-minutes: 350
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: mamba-org/setup-micromamba@v3
      - run: |
          cargo xtask node-tools
          cargo xtask test --all helm::
          cargo xtask test --long helm::
          cargo xtask test --long kubeadm_upgrade::

  quick:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15]
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v7
      - run: cargo xtask test
