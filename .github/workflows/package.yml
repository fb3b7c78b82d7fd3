# Builds and tests the release files. Called by the nightly and release workflows.
name: Package

on:
  workflow_call:

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # Debian 12 is the oldest system that the binary must run on.
      image: rust:1.95-bookworm
      # The package test runs systemd in its own namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: deploy/package.sh
      - run: tests/package.sh
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts
          if-no-files-found: error
          retention-days: 7
