# Builds and tests the release files. Called by the nightly and release workflows.
name: Package

on:
  workflow_call:

permissions:
  contents: read

jobs:
  package:
    name: ${{ matrix.architecture }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        # aarch64 is cross-compiled, and tested under qemu-user.
        architecture: [x86_64, aarch64]
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    container:
      # Debian 12 is the oldest system that the binary must run on.
      image: rust:1.100-bookworm
      # The package test runs systemd in its own namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup target add "$ARCHITECTURE-unknown-linux-gnu"
      - run: deploy/package.sh --architecture "$ARCHITECTURE"
      - run: tests/package.sh "target/artifacts/$ARCHITECTURE"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/artifacts/${{ matrix.architecture }}
          if-no-files-found: error
          retention-days: 7
