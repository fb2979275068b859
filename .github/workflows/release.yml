# A tag vX.Y.Z builds the sdist and the wheels, tries each wheel, and publishes them. Started by hand,
# it does everything but publish. CONTRIBUTING.md has a maintainer's steps.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The long suites have run before the tag. Here a timeout of theirs, or a failure on an experimental
  # system, would hold back all wheels.
  tests:
    name: make test, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      matrix:
        python: ["3.11", "3.x"] # the oldest and the newest
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
          check-latest: true
      - run: make test
      - name: The same tests, compiled
        if: matrix.python == '3.11'
        run: make build && make test
        env:
          MARRAM_REQUIRE_COMPILED: "1"

  sdist:
    name: sdist and py3-none-any
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - run: make wheels TARGETS=any
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: test -e "dist/marram-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist-source
          path: dist/

  # Not `make wheels`: containers have older C libraries and Pythons for musl, and ARM runs natively.
  wheels:
    name: ${{ matrix.policy }} on ${{ matrix.runner }}
    needs: sdist
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        policy: [manylinux, musllinux]
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist-source
      - name: Build from the sdist, and try each wheel
        run: pipx run cibuildwheel==4.4.0 --output-dir dist marram-*.tar.gz
        env:
          CIBW_BUILD: cp31[1-4]-${{ matrix.policy }}_*
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist-${{ matrix.policy }}-${{ matrix.runner }}
          path: dist/

  publish:
    if: github.event_name == 'push'
    needs: [tests, sdist, wheels]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist/
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2
