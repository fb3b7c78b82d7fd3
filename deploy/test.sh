#!/usr/bin/env bash
# Builds Dohle and runs its tests. The output ends with a summary that explains each failure.
#
#   deploy/test.sh                        Run the tests that need only the build's prerequisites and kcat.
#   deploy/test.sh --ecosystem            Run the tests that need other programs, after installing those.
#   deploy/test.sh --ecosystem FILTER     Run only one area, or the tests whose names contain the filter.
#
# The areas are java, python, go, node, all_languages, browser, prometheus, utilities and containers.
#
# A test that cannot run on this machine is skipped with a message. With CI=true, it fails.
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/runner.sh

# An integration test belongs to an area if it is in a module of that name. The containers have a script of their own.
module_areas=(java python go node all_languages browser prometheus utilities)

# Most integration tests mainly wait. tests/it/harness.rs sets lower limits for those that start clusters or JVMs. Those
# in a module named `alone` need a core for their node, so they run one at a time after the others.
threads=--test-threads=$((4 * $(nproc)))

run_core() {
    local area skips=()
    packages=(kcat)
    build_tests
    run_tests tidy --test=tidy --quiet
    run_tests unit --lib --quiet
    run_step doc cargo test --doc
    for area in "${module_areas[@]}"; do skips+=(--skip "::$area::"); done
    TEST_ONLY_KCAT=1 run_tests integration --test=it "$threads" "${skips[@]}" --skip ::alone::
    run_tests alone --test=it --test-threads=1 ::alone::
    run_step simulator cargo test --test=sim
}

run_ecosystem() {
    local filter=$1 area listed areas=() tests=()
    packages=(kcat)
    build_tests
    listed=$(list_ecosystem_tests "$filter")
    [ -z "$listed" ] || mapfile -t tests <<<"$listed"
    if [[ ${#tests[@]} -eq 0 && $filter != containers ]]; then
        echo "error: no ecosystem test matches \"$filter\"" >&2
        echo "hint: use a part of a test's name, or one of these areas: ${module_areas[*]} containers" >&2
        exit 2
    fi
    for area in "${module_areas[@]}"; do
        if [[ ${tests[*]} = *::$area::* ]]; then areas+=("$area"); fi
    done
    if [[ $filter = "" || $filter = containers ]]; then
        if can_run_containers; then
            areas+=(containers)
        else
            skip_step containers "they need Debian, and root or sudo"
        fi
    fi
    install_areas "${areas[@]}"
    if [ ${#tests[@]} -gt 0 ]; then run_tests ecosystem --test=it "$threads" --exact "${tests[@]}"; fi
    if [[ ${areas[*]} = *containers* ]]; then run_containers; fi
}

build_tests() {
    source deploy/setup.sh
    with_progress "Building the tests" cargo build --bins --tests
    step_times+=("build $SECONDS s")
    narrow_priorities
}

# The tests run dozens of busy threads on each core. A node's background threads, such as those of its admin port, have
# a tenth of the usual share, and would wait for many seconds. Nice values end at 19, so from 16 they get half a share.
narrow_priorities() {
    # This fails if the script already runs at a lower priority, which has the same effect.
    renice -n 16 -p $$ >/dev/null 2>&1 || true
}

list_ecosystem_tests() {
    local filter=$1 any_area
    any_area=$(IFS='|' && echo "${module_areas[*]}")
    # The name of an area selects only that area. Otherwise `go` would also match words such as "golden".
    if [[ $filter =~ ^($any_area|containers)$ ]]; then filter=::$filter::; fi
    cargo test --quiet --test=it -- --list "$filter" | sed -En "/::($any_area)::/s/: test$//p"
}

can_run_containers() {
    command -v dpkg-query >/dev/null || return 1
    [ "$(id -u)" -ne 0 ] || return 0
    command -v sudo >/dev/null && confirm "The container tests start a private Docker daemon. Run them with sudo?"
}

run_containers() {
    local sudo=()
    # The variables let root find the programs and the cached clients of this user.
    [ "$(id -u)" -eq 0 ] || sudo=(sudo --preserve-env env "PATH=$PATH:/usr/sbin:/sbin" "HOME=$HOME")
    run_step containers "${sudo[@]}" tests/containers.sh
}

# Checks the toolchains that the given areas need, and installs their Debian packages and then their client libraries.
install_areas() {
    local area toolchains=() packages=() clients=() started=$SECONDS
    for area in "$@"; do add_requirements "$area"; done
    # shellcheck disable=SC2046 # toolchain names contain no spaces
    if ! require_toolchains $(unique "${toolchains[@]}"); then
        [ "${CI:-}" != true ] || exit 1
        echo "warning: the tests that need these toolchains will be skipped, or may fail" >&2
    fi
    # shellcheck disable=SC2046 # package names contain no spaces
    install_packages $(unique "${packages[@]}")
    if [[ $* = *prometheus* ]]; then install_without_service prometheus; fi
    # shellcheck disable=SC2046 # script names contain no spaces
    with_progress "Installing the test clients" fetch_clients $(unique "${clients[@]}")
    step_times+=("install $((SECONDS - started)) s")
}

# Adds an area's requirements to `toolchains`, to `packages` (Debian's), and to `clients` (scripts in tests/clients).
add_requirements() {
    local language
    case $1 in
        java) toolchains+=(java maven) packages+=(curl iproute2) clients+=(kafka-tools) ;;
        python) toolchains+=(python) clients+=(python-client moto-server) ;;
        go) toolchains+=(go) clients+=(go-client confluent-go-suite grpcurl) ;;
        node) toolchains+=(node) clients+=(node-client) ;;
        all_languages) for language in java python go node; do add_requirements "$language"; done ;;
        browser)
            # The browser tests compare the console with the output of Kafka's tools.
            for language in java node; do add_requirements "$language"; done
            packages+=(chromium) clients+=(browser)
            ;;
        utilities) packages+=(curl iproute2 openssl) ;;
        containers)
            add_requirements java
            packages+=(jq)
            PATH=$PATH:/usr/sbin command -v dockerd >/dev/null || packages+=(docker.io)
            command -v docker-compose >/dev/null || packages+=(docker-compose)
            ;;
    esac
}

unique() {
    printf '%s\n' "$@" | sort -u
}

fetch_clients() (
    for client in "$@"; do fetch_client "$client" & done
    wait
)

# An error does not end the run. The test that needs the client tries to install it again, and reports the error.
fetch_client() {
    if "tests/clients/$1.sh" fetch &>"$log_dir/$1.log"; then
        echo "The test client $1 is installed."
    else
        echo "warning: failed to install the test client $1; see $log_dir/$1.log" >&2
    fi
}

usage() {
    echo "usage: deploy/test.sh [--ecosystem [FILTER]]" >&2
    echo "areas for FILTER: ${module_areas[*]} containers" >&2
    exit 2
}

if [ $# -eq 0 ]; then
    start_run "${CARGO_TARGET_DIR:-target}/test-logs/core"
    run_core
elif [[ $1 = --ecosystem && $# -le 2 && ${2:-} != -* ]]; then
    start_run "${CARGO_TARGET_DIR:-target}/test-logs/ecosystem"
    run_ecosystem "${2:-}"
else
    usage
fi
finish_run
