# A tag vX.Y.Z builds the sdist and the wheels, tries each wheel, and publishes them.
# Started by hand, it does everything but publish.
#
# Publishing needs no token: name this workflow and the environment "release" as a trusted publisher
# of the package.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  sdist:
    name: sdist and py3-none-any
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.13"
      - run: make wheels TARGETS=any
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: test -e "dist/marram-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-source
          path: dist/

  # Not `make wheels`: containers have older C libraries and Pythons for musl, and ARM runs natively.
  wheels:
    name: ${{ matrix.policy }} on ${{ matrix.runner }}
    needs: sdist
    runs-on: ${{ matrix.runner }}
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        policy: [manylinux, musllinux]
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist-source
      - name: Build from the sdist, and try each wheel
        run: pipx run 'cibuildwheel>=3.2,<4' --output-dir dist marram-*.tar.gz
        env:
          CIBW_BUILD: cp31[1-4]-${{ matrix.policy }}_*
      - uses: actions/upload-artifact@v4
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
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist/
      - uses: pypa/gh-action-pypi-publish@release/v1
