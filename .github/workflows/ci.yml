name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        stages:
          - lint docs
          - unit sim
          - e2e/clients
          - e2e/databases
          - e2e/deployment
          - e2e/faults
          - e2e/telemetry
          - e2e/upgrade
          - components
          - race
          - docker
          - solo
    name: ${{ matrix.stages }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run needs root on Debian 12. Its tests create namespaces, and run a Docker engine in /tmp,
    # which therefore must not be on an overlay file system.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests need the commits of earlier releases, and could not fetch from a private repository
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.stages }}
      - run: .ci/run ${{ matrix.stages }}
