# The runs that are too long for every change. Most draw fresh seeds, and a failure prints its seed.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        targets:
          - sim SEEDS=10000 OPTIMIZED=1
          - sim-planted sim-porcupine OPTIMIZED=1
          - sim-placement model
          - chaos MINUTES=30
          - test-power-loss test-disks test-failover test-membership
          - test-bucket test-import test-replies test-upgrade
          - test-redis test-grammar test-redis-suite
          - test-applications test-libraries
          - fuzz MINUTES=15 # for each target
          - audit test-alerts
    container:
      image: rust:1.100-bookworm
      # Tests make network namespaces and mounts, and keep data in /dev/shm.
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v5
        with:
          # test-upgrade builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/cache@v5
        with:
          path: ~/.cache/dstore/rocksdb-*
          key: rocksdb-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'scripts/rocksdb') }}
          restore-keys: rocksdb-${{ runner.arch }}-
      - run: make --keep-going ${{ matrix.targets }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: findings-${{ strategy.job-index }}
          path: target/fuzz/findings
          if-no-files-found: ignore
