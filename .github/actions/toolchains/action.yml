# Installs the toolchains that the tests with other clients need, because those of the runner are too old.
name: Install the toolchains of the test clients
description: Installs the versions that deploy/packages.sh requires.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: stCarolas/setup-maven@v5
      with:
        maven-version: 3.10.3
    - uses: actions/setup-node@v5
      with:
        node-version: "26"
