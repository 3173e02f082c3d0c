name: Test

on:
  push:
    branches: [main]
  pull_request:
  # release.yml runs these jobs before it publishes.
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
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
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask cross ${{ matrix.system }}
