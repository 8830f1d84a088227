# The checks that a change must pass: the jobs of .ci/run. To repeat one on your machine, run `.ci/run JOB`.
name: change
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions:
  contents: read
concurrency:
  group: change-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  on-source:
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: [lint, quick, source, simulations]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # Some tests run earlier releases.
          persist-credentials: false
      - uses: ./.github/actions/job
        with:
          command: .ci/run ${{ matrix.job }}

  # It compiles once, and the cache takes the wheel to the jobs below.
  wheel:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/job
        with:
          command: make wheel COMPILED=1 MYPYC_OPT_LEVEL=0

  on-wheel:
    needs: wheel
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: [compiled, seeds, browser, clients, deployment, networks, containers]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # Some tests run earlier releases.
          persist-credentials: false
      - uses: ./.github/actions/job
        with:
          command: .ci/run ${{ matrix.job }}
