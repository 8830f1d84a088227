# Builds and tries all that users download: each night, and for a tag such as v0.11.0, which it also publishes.
# CONTRIBUTING.md names the variables and secrets.
name: release
on:
  push:
    tags: ["v*"]
  schedule:
    - cron: "47 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
env:
  TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
  IMAGE_REPOSITORY: ${{ vars.REGISTRY && format('{0}/{1}', vars.REGISTRY, github.repository) || '' }}
jobs:
  change:
    if: github.ref_type == 'tag'
    uses: ./.github/workflows/change.yml

  nightly:
    if: github.ref_type == 'tag'
    uses: ./.github/workflows/nightly.yml

  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          # 3.10 is for the client alone. The last one is the default, which runs the tools.
          python-version: |
            3.10
            3.14
            3.15
      - uses: azure/setup-helm@v5
      - run: .ci/release source wheels image chart site sums
      - run: .ci/release-check artifacts
      # Only the compiled wheels and the image differ between the architectures.
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: |
            dist/release/*-cp3*.whl
            dist/release/zephyrcache-image-*
            ${{ matrix.runner == 'ubuntu-24.04' && 'dist/release/*' || '' }}
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [change, nightly, build]  # advisory.yml also runs for the tag, but nothing waits for it.
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: dist/release
          pattern: ubuntu-*
          merge-multiple: true
      - run: .ci/release sums
      - run: .ci/publish
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
