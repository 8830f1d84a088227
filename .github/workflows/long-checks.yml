# The checks that take too long for each change. They run at night, and before a release.
name: long-checks
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  part:
    strategy:
      fail-fast: false
      matrix:
        part: [simulations, explore, operate, containers, memory, chaos]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # The upgrade tests run earlier releases.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: sudo --preserve-env env "PATH=$PATH" make packages release-check PARTS=${{ matrix.part }}
