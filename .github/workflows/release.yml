# Publishes a release when a tag such as v0.9.0 is pushed. The tag must match the version in Cargo.toml.
# The repository variable REGISTRY names the host that gets the image and the chart. See docs/contributing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  # Reports a missing setting now rather than after the builds.
  settings:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - if: vars.REGISTRY == ''
        run: echo "::error::Set the repository variable REGISTRY to the host of a container registry." && exit 1

  test:
    needs: settings
    uses: ./.github/workflows/ci.yml

  package:
    needs: settings
    uses: ./.github/workflows/package.yml

  publish:
    needs: [test, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Each architecture's files go into a directory of that name.
      - uses: actions/download-artifact@v5
        with:
          path: target/artifacts
      # Docker's default builder cannot build one image for several architectures.
      - run: docker buildx create --use
      - name: Log in to the registry
        run: |
          docker login "$REGISTRY" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_PASSWORD"
          helm registry login "$REGISTRY" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_PASSWORD"
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
      - run: .ci/publish "$GITHUB_REF_NAME" target/artifacts "$REGISTRY/$GITHUB_REPOSITORY_OWNER"
        env:
          GH_TOKEN: ${{ github.token }}
