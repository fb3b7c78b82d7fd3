#!/usr/bin/env bash
# Builds Dohle and runs all of its tests. With CI=true a missing test client is a failure, otherwise it is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
packages=(kcat default-jre-headless maven python3-venv) # real clients that judge us: kcat, Kafka's own tools, Python's
command -v go >/dev/null || packages+=(golang-go) # builds grpcurl, which judges the admin port
# Root can run containers, and tries the images in them.
has_containers=false
if [ "$(id -u)" -eq 0 ] && command -v dpkg-query >/dev/null; then
    has_containers=true
    packages+=(iproute2)
    command -v dockerd >/dev/null || packages+=(docker.io)
    command -v docker-compose >/dev/null || packages+=(docker-compose)
fi
source deploy/setup.sh

# The compiler leaves a processor idle now and then. Should this fail, the test that needs the client says why.
for client in kafka-tools python-client go-client grpcurl node-client; do
    nice "tests/clients/$client.sh" fetch &>/dev/null || true
done &
cargo build --bins --tests
wait
# The simulator has a clock of its own, so it can have the time in which the other tests wait.
nice -n 19 cargo test --test sim &
simulator=$!
trap wait EXIT
cargo test --lib --bins --test it --test tidy
cargo test --doc
if $has_containers; then deploy/test-containers.sh; fi
wait $simulator
