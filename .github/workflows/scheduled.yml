name: Scheduled

on:
  schedule:
    - cron: "41 2 * * 6" # weekly
  workflow_dispatch:

permissions:
  contents: read

jobs:
  targets:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      list: ${{ steps.targets.outputs.list }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # test-kubernetes needs cgroup v1, which GitHub's runners do not use.
      - id: targets
        run: echo "list=$(make list-long | jq -Rc 'split(" ") - ["test-kubernetes"]')" >>"$GITHUB_OUTPUT"

  long:
    needs: targets
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.targets.outputs.list) }}
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container: # as in ci.yml
      image: golang:1.27-bookworm
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          cache: e2e/telemetry
      - run: scripts/install-test-deps.sh
      - run: make ${{ matrix.target }}

  # Package persist depends on behavior that client_golang does not promise.
  newest-client-golang:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
      # The workspace selects the highest version that any of its modules requires.
      - run: go mod edit -require="$(go list -m -f '{{.Path}}@{{.Version}}' github.com/prometheus/client_golang@latest)"
      - run: go mod download
      - run: make test ARGS="./clients/go/... ./internal/testutil/persisttest"
