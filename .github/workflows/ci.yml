# What a change must pass, on the machines that people have. This workflow has never run.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    name: Linux, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    env:
      WINDOWS_PYTHON: ${{ matrix.python }} # pip chooses its packages by the markers of this Python
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # some tests run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - name: Install micromamba, which fetches Windows' Python and other programs
        run: |
          conda create --quiet --yes --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba
          mkdir "$RUNNER_TEMP/bin"
          cp --symbolic-link "$RUNNER_TEMP/mamba/bin/micromamba" "$RUNNER_TEMP/bin"
          echo "$RUNNER_TEMP/bin" >>"$GITHUB_PATH"
      # The test hosts need root. As root, .ci/run also installs the programs that the runner lacks.
      - run: sudo --preserve-env=CI,WINDOWS_PYTHON,LD_LIBRARY_PATH env "PATH=$PATH" bash .ci/run
      - run: sudo --preserve-env=CI,WINDOWS_PYTHON,LD_LIBRARY_PATH env "PATH=$PATH" make test-windows

  # This runner has neither Chromium nor conda, and Wine cannot run Windows' Python on it.
  arm:
    name: Linux on ARM, Python 3.13
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    env:
      MARRAM_REQUIRE_COMPILED: "1"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - run: make build
      - run: make test TEST_DEPTH=0.2
      - run: make test-slow

  macos:
    name: macOS, Python ${{ matrix.python }}
    runs-on: macos-15
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.14"]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - run: make test-macos
