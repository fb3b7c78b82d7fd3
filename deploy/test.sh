#!/usr/bin/env bash
# Builds Dohle and runs all of its tests. With CI=true a missing test client is a failure, otherwise it is skipped.
#
# `deploy/test.sh --quick` needs nothing but what builds Dohle. Of the real clients it has only librdkafka, of the
# simulator's seeds only four, and no containers.
set -euo pipefail
cd "$(dirname "$0")/.."

run_quick() {
    source deploy/setup.sh
    cargo build --bins --tests
    meanwhile sh -c 'cargo test -q --lib --test tidy && cargo test --test sim -- --transactions --seeds 4 --once'
    # These wait more than they work.
    cargo test --test it -- --skip clients:: --test-threads $((2 * $(getconf _NPROCESSORS_ONLN)))
    cargo test --test it -- clients::librdkafka:: nothing_acked_by_librdkafka_is_lost_while_every_node_is_killed
    wait "$beside"
    echo "The quick tests have passed. deploy/test.sh runs all, with clients in Java, Python and Go."
}

run_all() {
    packages=(kcat default-jre-headless maven python3-venv) # real clients that judge us: kcat, Kafka's tools, Python's
    command -v go >/dev/null || packages+=(golang-go) # builds grpcurl, which judges the admin port
    if has_containers; then
        packages+=(iproute2)
        command -v dockerd >/dev/null || packages+=(docker.io)
        command -v docker-compose >/dev/null || packages+=(docker-compose)
    fi
    source deploy/setup.sh
    fetch_clients &
    cargo build --bins --tests
    wait
    meanwhile cargo test --test sim
    cargo test --lib --bins --test it --test tidy
    cargo test --doc
    if has_containers; then deploy/test-containers.sh; fi
    wait "$beside"
    echo "All tests have passed."
}

# Root can run containers, and tries the images in them.
has_containers() {
    [ "$(id -u)" -eq 0 ] && command -v dpkg-query >/dev/null
}

# The compiler leaves a processor idle now and then. Should this fail, the test that needs the client says why.
fetch_clients() {
    echo "Clients for the tests are installed meanwhile, unless they are there."
    for client in kafka-tools python-client go-client grpcurl node-client; do
        nice "tests/clients/$client.sh" fetch &>/dev/null || true
    done
}

# Tests that have no clock, or one of their own, can have the time in which the others wait.
meanwhile() {
    nice -n 19 "$@" &
    beside=$!
    trap wait EXIT
}

case "$*" in
    "") run_all ;;
    --quick) run_quick ;;
    *) echo "usage: deploy/test.sh [--quick]" >&2 && exit 2 ;;
esac
