name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        targets: [test, test-workflows test-helm test-kubernetes]
    container:
      image: rust:1.100-bookworm
      # Tests make network namespaces and mounts.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/cache@v5
        with:
          path: ~/.cache/dstore/rocksdb-*
          key: rocksdb-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'scripts/rocksdb') }}
          restore-keys: rocksdb-${{ runner.arch }}-
      - run: rustup component add clippy rustfmt
      - run: make ${{ matrix.targets }}
