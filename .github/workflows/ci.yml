# Runs the standard test tier. See tests/README.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  standard:
    runs-on: ubuntu-24.04
    # A run without a cache also compiles RocksDB and all other dependencies.
    timeout-minutes: 90
    container:
      # The tests install Debian's packages, and mount disks and create networks in namespaces.
      image: rust:1.100-bookworm
      options: --privileged --init
    env:
      WARREN_CI_CACHE: /var/cache/warren
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/cache@v5
        with:
          path: ${{ env.WARREN_CI_CACHE }}
          key: build-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/*') }}
          restore-keys: build-
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - name: Run the standard tier
        run: bash .ci/run
