name: Set up
description: Installs the languages that the Go image lacks, and restores the caches of .ci/run.

inputs:
  cache:
    description: The name of the cache. Jobs that compile different packages need different names.
    required: true

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: stCarolas/setup-maven@v5
      with:
        maven-version: 3.10.3
    # actions/setup-python has no builds for Debian. scripts/tool.sh needs micromamba too.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - run: |
        micromamba create --yes --quiet --prefix /opt/python --override-channels --channel conda-forge python=3.15 pip
        mkdir /opt/python-bin
        ln -s /opt/python/bin/python3 /opt/python-bin # the environment's other programs must not hide Debian's
        echo /opt/python-bin >>"$GITHUB_PATH"
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        echo GOCACHE=/var/cache/quipu-ci/build >>"$GITHUB_ENV"
        echo GOMODCACHE=/var/cache/quipu-ci/modules >>"$GITHUB_ENV"
      shell: bash
    - uses: actions/cache@v5
      with:
        path: |
          /var/cache/quipu-ci/build
          /var/cache/quipu-ci/modules
          ~/.cache/quipu-test
        key: ${{ inputs.cache }}-${{ hashFiles('**/go.sum', '**/requirements*.txt', '**/package-lock.json', 'scripts/*.sh') }}
