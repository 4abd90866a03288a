# Runs a command as root in a Debian container, which is what the scripts in .ci need.
name: Debian

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    name: ${{ inputs.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: golang:1.26-bookworm
      # The tests create namespaces, expect orphans to be reaped, and need more than 64 MiB of shared memory.
      options: --privileged --init --shm-size 8g
    env:
      GOCACHE: /cache/go-build
      GOMODCACHE: /cache/go-mod
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # A saved cache cannot change, so each run starts from the latest cache of the same command, and saves a new one
      # below. Only the gate on the branch main saves caches, because more would exceed the repository's quota.
      - uses: actions/cache/restore@v4
        with:
          path: /cache
          key: go ${{ inputs.command }} at ${{ github.sha }}
          restore-keys: go ${{ inputs.command }} at
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The checkout belongs to the runner's user.
      - run: git config --system --add safe.directory '*'
      - run: ${{ inputs.command }}
        env:
          XLA_PLUGIN: gomlx # see install_xla in .ci/setup
          GH_TOKEN: ${{ github.token }} # avoids the rate limit of anonymous downloads of that plug-in
      - uses: actions/cache/save@v4
        if: ${{ !cancelled() && github.ref == 'refs/heads/main' && startsWith(inputs.command, '.ci/run') }}
        with:
          path: /cache
          key: go ${{ inputs.command }} at ${{ github.sha }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ job.check_run_id }}
          path: |
            out/ci
            **/testdata/fuzz
