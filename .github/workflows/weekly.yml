# Checks that are too slow for every commit, or whose result can change without a commit.
name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target:
          - vuln
          - fuzz
          - e2e SUITE=kube
          - e2e SUITE=elastic
          - e2e SUITE=soak
          - e2e SUITE=pytorch
          - e2e SUITE=torchrun
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          check-latest: true # govulncheck also checks the standard library
          cache-dependency-path: "**/go.sum"
      - uses: mamba-org/setup-micromamba@v2
        if: contains(matrix.target, 'torch')
      - run: make ${{ matrix.target }}

  # Network namespaces require root.
  root:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target:
          - e2e SUITE=faults
          - e2e SUITE=detection
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          cache: false
      - run: sudo env "PATH=$PATH" make ${{ matrix.target }}

  # The pairwise set runs for every commit. Random combinations also reach defects that need more values.
  combinations:
    name: make e2e SUITE=combination COMBINATIONS=5000
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          cache: false
      - run: sudo env "PATH=$PATH" make e2e SUITE=combination COMBINATIONS=5000
