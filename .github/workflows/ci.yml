# What a change must pass, on the machines that people have.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    name: ${{ matrix.runner }}, Python ${{ matrix.python }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, python: "3.11"}
          - {runner: ubuntu-24.04, python: "3.14"}
          - {runner: ubuntu-24.04-arm, python: "3.13"}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # some tests run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - name: Install the servers and the browser that tests need
        run: sudo apt-get update && sudo apt-get install -y redis-server redis-tools etcd-server postgresql pgbouncer chromium-browser
      - run: bash .ci/run

  macos:
    name: macOS, Python ${{ matrix.python }}
    runs-on: macos-15
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.14"]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - run: make test-macos
