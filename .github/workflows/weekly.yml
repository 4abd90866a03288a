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
      - name: Install GoMLX's CPU plug-in
        if: matrix.target == 'e2e SUITE=elastic' || matrix.target == 'e2e SUITE=pytorch'
        working-directory: ddp/gomlx
        env:
          GH_TOKEN: ${{ github.token }} # avoids the rate limit of anonymous requests
        run: go run internal/testplugin/download.go
      - run: make ${{ matrix.target }}

  # GoMLX changes its API between minor versions, and may need a newer Go than Ringo does.
  gomlx:
    name: ddp/gomlx with the latest GoMLX
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    defaults:
      run:
        working-directory: ddp/gomlx
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          check-latest: true
          cache: false
      # go get ignores go.work, so it needs a replace directive for the library.
      - name: Upgrade GoMLX
        run: |
          go mod edit -replace github.com/ringo-ccl/ringo=../..
          GOWORK=off go get github.com/gomlx/gomlx@latest
          GOWORK=off go mod tidy
          go work use
      - name: Install GoMLX's CPU plug-in
        working-directory: ddp/gomlx
        env:
          GH_TOKEN: ${{ github.token }} # avoids the rate limit of anonymous requests
        run: go run internal/testplugin/download.go
      - name: Test
        run: |
          PJRT_PLUGIN_LIBRARY_PATH=$(internal/testplugin/install.sh ../../.cache/tools/xla)
          export PJRT_PLUGIN_LIBRARY_PATH
          GOMLX_NO_AUTO_INSTALL=1 go test -timeout 20m ./...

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
