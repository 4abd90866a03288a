# Runs every area of .ci/full with its large counts, and the checks of a release. Each area has a machine of its own.
name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          {
            .ci/full --list | sed 's|^|RINGO_TEST_EXHAUSTIVE=1 .ci/full |'
            .ci/release --list | sed 's|^|.ci/release |'
          } | echo "commands=$(jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"

  areas:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.list.outputs.commands) }}
    uses: ./.github/workflows/debian.yml
    with:
      command: ${{ matrix.command }}

  # With the area above, these make five runs of the random tests. Each run has its own seed.
  random:
    strategy:
      fail-fast: false
      matrix:
        run: [2, 3, 4, 5]
    uses: ./.github/workflows/debian.yml
    with:
      command: RINGO_TEST_EXHAUSTIVE=1 .ci/full random
