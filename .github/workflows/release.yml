# Publishes a release when a tag such as v0.1.0 is pushed. The tag must match the version in Cargo.toml.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  package:
    uses: ./.github/workflows/package.yml

  publish:
    needs: [test, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: target/artifacts
      - run: .ci/publish "$GITHUB_REF_NAME" target/artifacts
        env:
          GH_TOKEN: ${{ github.token }}
