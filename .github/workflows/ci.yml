# Runs the same make targets as .ci/run, in parallel.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        target:
          - test
          - lint
          - check SUITE=generated
          - check SUITE=cross
          - check SUITE=arm64
          - check SUITE=purego
          - check SUITE=nocgo
          - check SUITE=race
          - check SUITE=sim
          - check SUITE=membership
          - e2e SUITE=etcd
          - e2e SUITE=hint
          - e2e SUITE=install
          - test-adapters
          - test-exporters
          - test-web
          - test-cuda
          - test-rdma
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          cache-dependency-path: "**/go.sum"
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.target == 'test-cuda' || matrix.target == 'e2e SUITE=hint'
      - name: Install GoMLX's CPU plug-in
        if: matrix.target == 'test-adapters'
        working-directory: ddp/gomlx
        env:
          GH_TOKEN: ${{ github.token }} # avoids the rate limit of anonymous requests
        run: go run internal/testplugin/download.go
      - run: make ${{ matrix.target }}

  # Network namespaces and the installation of Wine require root.
  root:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        target:
          - e2e SUITE=combination
          - e2e SUITE=cluster
          - e2e SUITE=field
          - e2e SUITE=gputraining
          - e2e SUITE=racks
          - e2e SUITE=ssh
          - check SUITE=windows
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        if: contains(fromJSON('["e2e SUITE=cluster", "e2e SUITE=combination", "e2e SUITE=gputraining"]'), matrix.target)
      - run: sudo env "PATH=$PATH" make ${{ matrix.target }}
