# Runs the tests and lints for every pull request, for the main branch and before a release.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # The `rust-version` of Cargo.toml. A fixed version keeps new clippy lints from failing unrelated changes.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: ./.github/actions/toolchains
      - uses: actions/cache@v4
        with:
          # The second directory holds Cargo's target directory, the test clients and the lint tools.
          path: |
            ~/.cargo/registry
            ~/.cache/dohle
          key: ci-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.*', '.ci/lint', 'deploy/rocksdb.sh', 'tests/clients/**') }}
          restore-keys: ci-${{ env.RUSTUP_TOOLCHAIN }}-
      # Some tests mount small file systems in a user namespace, which Ubuntu forbids by default.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
