# The nightly jobs that can fail although the commit is as good as yesterday. They also run for a tag, but do not block
# publishing. CONTRIBUTING.md says why. To repeat one on your machine, run `.ci/nightly JOB`.
name: advisory
on:
  push:
    tags: ["v*"]
  schedule:
    - cron: "32 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  on-ubuntu:
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: [seeds, operate-samples, fuzz, mutations, newest, kind, builds]
    runs-on: ubuntu-24.04  # It comes with kind, kubectl and Helm.
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # Some tests run earlier releases.
          persist-credentials: false
      - uses: ./.github/actions/job
        with:
          command: .ci/nightly ${{ matrix.job }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: findings-${{ matrix.job }}
          path: build/fuzz
          if-no-files-found: ignore

  # A development node and the demo, with the system's own make. The scripts of .ci need Linux.
  on-macos:
    runs-on: macos-15
    timeout-minutes: 30
    defaults:
      run:
        shell: bash  # Naming it sets pipefail.
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: brew install etcd
      - run: make demo ARGS=--once | tee "$RUNNER_TEMP/tour" && grep -qx etcd.embedded "$RUNNER_TEMP/tour"
      - run: make test ARGS="--tier all tests/end_to_end/cli/test_dev.py tests/end_to_end/builds/test_without_linux.py"
