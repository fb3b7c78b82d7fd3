# Runs the long tests every night. To reproduce a failure, run the `.ci/nightly` command at the end of the job's log.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.job }}
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        job:
          [sim, mutants, fuzz, chaos, cost, neighbour, clients, librdkafka, flink, mirror, streams, tiering,
           soak, kubernetes, advisories]
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: ./.github/actions/toolchains
      # Some tests mount small file systems in a user namespace, which Ubuntu forbids by default.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - if: matrix.job == 'kubernetes' || matrix.job == 'tiering'
        uses: mamba-org/setup-micromamba@v2
      - run: .ci/nightly ${{ matrix.job }}

  package:
    uses: ./.github/workflows/package.yml
