# Runs the stages of ci/test --full for each change, in parallel jobs.
name: Test

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: test-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  test:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: system, arguments: system stores }
          - { name: interfaces, arguments: mount s3 python }
          - { name: lints, arguments: lint workflows }
          # A new stage needs no change here.
          - name: rest
            arguments: --full --without=lint --without=system --without=stores --without=mount --without=s3 --without=python
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # Compiled dependencies, tools and Python packages. The crates of a new checkout are always compiled again.
      - uses: actions/cache@v5
        with:
          path: ${{ runner.temp }}/cache
          key: ${{ matrix.name }}-${{ hashFiles('Cargo.*', 'rust-toolchain.toml', 'ci/stages/**', '**/requirements.txt') }}
      - run: .github/container/run "./ci/test $ARGUMENTS && cargo clean --workspace"
        env:
          ARGUMENTS: ${{ matrix.arguments }}
