# This workflow passes actionlint, but has not been run on GitHub.
name: CI

on:
  push:
    branches: [main]
    tags: ["*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        # The outside world changes without our commits, so it is checked weekly and for releases.
        steps: ${{ fromJSON((github.event_name == 'schedule' || github.ref_type == 'tag') && '["", "release"]' || '[""]') }}
    runs-on: ubuntu-latest
    # The checks of a change may take 35 minutes. The release checks have no limit of their own.
    timeout-minutes: ${{ matrix.steps == 'release' && 180 || 60 }}
    # .ci/run installs Debian packages, and the tests create namespaces and start container engines.
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The checks read the subjects of all commits, which must not include GitHub's merge commit.
          ref: ${{ github.event.pull_request.head.sha }}
          fetch-depth: 0
          persist-credentials: false
      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2 # for the programs that Debian lacks
        with:
          init-shell: none
      - uses: actions/setup-node@v6 # for Azurite and the clients of HTTP/2
        with:
          node-version: "26"
      - run: .ci/run ${{ matrix.steps }}

  systems:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    steps:
      - name: Keep the line endings of golden files
        run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: python -m pip install -e '.[test]' -c constraints.txt
      - if: runner.os == 'Windows'
        run: python -m pytest @.ci/windows-tests.txt
      - if: runner.os == 'macOS'
        run: |
          sudo ifconfig lo0 alias 127.0.0.2
          sudo ifconfig lo0 alias 127.0.0.3
          python examples/quickstart.py
          python -m pytest -n 0 tests/e2e/test_macos.py tests/e2e/docs/test_tutorial.py
