#!/usr/bin/env bash
# Tests the Helm chart on a real Kubernetes cluster of one machine. `.ci/nightly kubernetes` runs this script.
#
#   tests/kubernetes/run.sh BINARY [SCENARIO...]    Run as root. Needs Debian or Ubuntu, and micromamba.
#
# The chart is always installed first. By default, all of these scenarios follow:
#
#   apply       The apply file creates a topic, a schema, and a user whose password comes from a Secret.
#   external    A client in another network produces and consumes through node ports.
#   upgrade     An upgrade restarts one node at a time.
#   refused     An upgrade of a degraded cluster is refused, and changes nothing.
#   restart     `kubectl rollout restart` stops no node while another is down.
#   repair      Upgrades get past pods that are broken.
#   scale       The cluster goes from 3 nodes to 5, 3, 5 and 3. `kubectl scale` is refused.
#   volume      A pod that loses its volume catches up.
#   reinstall   An uninstallation ends, and a new installation finds the records and protects its rollouts.
#   tiering     A topic keeps its old records in MinIO. After a rollout, the cluster still owns all of its objects.
#
# These only run when they are named:
#
#   install     Nothing but the installation.
#   render      Only the checks of the chart's output, which need no cluster. Name it alone.
#   shell       Open a shell with kubectl, helm and the functions of the scenarios.
#
# Kubernetes runs in new namespaces, so the kernel removes its processes, networks and mounts when the test ends. Its
# programs are unpacked into the cache directory. After a failure, the logs are in target/test-logs/kubernetes.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/clients/cache.sh
source tests/kubernetes/cluster.sh
source tests/kubernetes/render.sh
source tests/kubernetes/scenarios.sh

# `tiering` is last, because a cluster never forgets its store. The others thus run on a cluster that has none.
default_scenarios=(apply external upgrade refused restart repair scale volume reinstall tiering)
logs=$(realpath -m "${CARGO_TARGET_DIR:-target}/test-logs/kubernetes")

usage() {
    echo "usage: tests/kubernetes/run.sh BINARY [SCENARIO...]" >&2
    echo "scenarios: ${default_scenarios[*]} install render shell" >&2
    exit 2
}

run_in_namespaces() {
    local binary=$1 scenario
    shift
    for scenario in "$@"; do
        [[ " ${default_scenarios[*]} install shell " = *" $scenario "* || $* = render ]] || usage
    done
    install_programs
    check_rendering
    [ "$*" != render ] || return 0

    [ "$(id -u)" -eq 0 ] || { echo "this test must run as root" >&2 && exit 2; }
    [ -x "$binary" ] || { echo "$binary is missing: cargo build --bins" >&2 && exit 2; }
    # The namespaces have no network access, so the client and MinIO are installed first.
    tests/clients/python-client.sh fetch
    tests/clients/minio-server.sh fetch
    rm -rf "$logs"
    workdir=$(mktemp -d -t dohle-kubernetes.XXXXXX)
    trap clean_up EXIT
    mkdir "$workdir/logs"
    strip -o "$workdir/dohle" "$binary"
    unshare --mount --net --uts --ipc --pid --fork --kill-child --mount-proc --propagation private \
        tests/kubernetes/run.sh enter "$workdir" "$@"
    has_passed=true
}

clean_up() {
    remove_cgroups
    if [ -z "${has_passed:-}" ]; then
        mkdir -p "$logs"
        cp -r "$workdir/logs/." "$logs"
        echo "The logs of Kubernetes, of all pods and of the client are in $logs" >&2
    fi
    rm -rf "$workdir"
}

# Runs when a command fails unexpectedly, which would otherwise end the test without a word.
report_command() {
    [ "$BASH_SUBSHELL" -eq 0 ] || return 0
    fail "${BASH_SOURCE[1]}:${BASH_LINENO[0]}: this command failed: $BASH_COMMAND"
}

[ $# -gt 0 ] || usage
case $1 in
    enter)
        # A cgroup namespace starts at the cgroups of its first process, so it is created in a second step.
        workdir=$2
        enter_cgroups
        exec unshare --cgroup tests/kubernetes/run.sh within "${@:2}"
        ;;
    within) workdir=$2 ;;
    *)
        run_in_namespaces "$@"
        exit
        ;;
esac
shift 2
[ $# -gt 0 ] || set -- "${default_scenarios[@]}"
set -o errtrace
trap report_command ERR
# The first process of a namespace ignores the signals that it does not handle.
trap 'exit 130' INT TERM
scenario=install
start_cluster
install_chart
for scenario in "$@"; do run_scenario; done
echo "All Kubernetes tests passed in $SECONDS s."
