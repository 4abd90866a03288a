# Publishes the archives of a version that make release has tagged. The modules need only their tags.
name: Release

on:
  push:
    tags: ["v*"]
  # GitHub reports no push of more than three tags. After one, start this workflow by hand on the tag.
  workflow_dispatch:

permissions:
  contents: write

jobs:
  archives:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Check the tag from which the commands get their version
        run: git describe --tags --exact-match --match "cmd/$GITHUB_REF_NAME"
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          check-latest: true
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make setup FOR="release govulncheck"
      - name: Check the commands, the library and this version of Go for known vulnerabilities
        run: .ci/env govulncheck ./... ./cmd/... ./rendezvous/etcd/...
      - run: .ci/env goreleaser release --parallelism 1
        env:
          GITHUB_TOKEN: ${{ github.token }}
          GORELEASER_CURRENT_TAG: ${{ github.ref_name }} # the commit has a tag for each module
