# All checks are in .ci/run and the Makefile, so that they run the same way on any forge and on a developer's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two run the full tier.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # What a contributor runs, as an ordinary user.
  basic:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: make demo
      - run: make test PYTEST_ARGS=--failures-at-once

  test:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '["basic", "components", "rings", "services", "disasters", "hosts", "releases", "debian13", "newest", "image", "kernels"]' || '["short"]') }}
    timeout-minutes: ${{ matrix.part == 'short' && 40 || 120 }}
    container:
      # The tests compare totemd with Debian 12's corosync. They need privileges for namespaces and FUSE mounts,
      # and an init process that reaps the daemons they kill.
      image: debian:12
      options: --privileged --init --shm-size 2g
    env:
      # Not in root's home, because tests run Python as other users.
      UV_PYTHON_INSTALL_DIR: /opt/python
      UV_PYTHON_BIN_DIR: /usr/local/bin
    steps:
      # Without git, the checkout would be an archive. The compatibility tests build earlier commits. Node.js needs libatomic.
      - run: apt-get update -qq && apt-get install -qq --yes --no-install-recommends git ca-certificates libatomic1
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      # setup-python has no builds for Debian. uv installs the version in .python-version.
      - uses: astral-sh/setup-uv@v7
      - run: uv python install
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # It fetches a Python for ARM64.
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.part != 'short' && format('--part {0}', matrix.part) || '' }}
