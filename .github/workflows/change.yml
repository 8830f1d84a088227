# The checks that a change must pass.
name: change
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: change-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  ci:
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
      # As root, it installs system packages and makes network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" make ci
