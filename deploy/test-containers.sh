#!/usr/bin/env bash
# Tests the container images: a single node, a three-node cluster in which one node is killed and one is disconnected
# from the network, and containers that Testcontainers starts in place of Kafka.
#
#   deploy/test-containers.sh [BINARY]    Run as root.
#
# No image is pulled: the base images are built from this machine's libraries and shell. The test runs a private Docker
# daemon in new namespaces. When their first process exits, the kernel kills the others and removes their networks and
# mounts. All files are in a temporary directory, which is removed too.
set -euo pipefail
cd "$(dirname "$0")/.."

nodes=(node-1 node-2 node-3)
bootstrap=localhost:9092,localhost:9192,localhost:9292

run_in_namespaces() {
    local binary=${1:-${CARGO_TARGET_DIR:-target}/debug/dohle} program
    [ "$(id -u)" -eq 0 ] || { echo "this test must run as root" >&2 && exit 2; }
    [ -x "$binary" ] || { echo "$binary is missing: cargo build --bins --tests" >&2 && exit 2; }
    for program in dockerd docker-compose ip kcat java mvn; do
        command -v $program >/dev/null && continue
        echo "$program is missing: apt-get install docker.io docker-compose iproute2 kcat maven" >&2
        exit 2
    done
    # The namespaces have no network access, so the clients are installed first.
    tests/clients/kafka-tools.sh fetch || { echo "setup failed: install Kafka's tools" >&2 && exit 1; }
    workdir=$(mktemp -d)
    trap clean_up EXIT
    strip -o "$workdir/dohle" "$binary"
    unshare --mount --net --pid --fork --kill-child --mount-proc --propagation private "$0" within "$workdir"
}

clean_up() {
    find /sys/fs/cgroup -depth -type d -path "*/${workdir##*/}*" -exec rmdir {} + 2>/dev/null || true
    rm -rf "$workdir"
}

# Mounts over /etc, /opt and /run, so that Docker does not modify them on the host.
isolate_mounts() {
    local dir
    for dir in /etc /opt; do
        mkdir -p "$workdir$dir" "$workdir/work$dir"
        mount -t overlay -o "lowerdir=$dir,upperdir=$workdir$dir,workdir=$workdir/work$dir" overlay $dir
    done
    mount -t tmpfs tmpfs /run
}

start_docker() {
    export DOCKER_HOST=unix://$workdir/docker.sock
    dockerd --host "$DOCKER_HOST" --data-root "$workdir/data" --exec-root "$workdir/run" --pidfile "$workdir/pid" \
        --cgroup-parent "/${workdir##*/}" --exec-opt native.cgroupdriver=cgroupfs \
        --iptables=false --ip-forward=false --ip-masq=false >>"$workdir/log" 2>&1 &
    wait_until "Docker responds" docker version
}

wait_until() {
    local what=$1 deadline=$((SECONDS + 90))
    shift
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "timed out waiting until $what"
        sleep 0.1
    done
}

fail() {
    grep -v 'level=\(info\|warning\)' "$workdir/log" | tail -n 40 >&2 || true
    for container in $(docker ps -aq); do
        docker inspect -f '{{.Name}} {{json .State}}' "$container" >&2
        docker logs --tail 8 "$container" >&2
    done
    echo "error: $1" >&2
    exit 1
}

# Builds a base image from programs on this machine and their shared libraries.
base_image() {
    local name=$1 program
    shift
    {
        printf '%s\n' tmp "${@:2}"
        for program in "$@"; do ldd "$program" | grep -o '/[^ ]*'; done
    } | sort -u | tar -C / -ch --no-recursion --absolute-names --transform 's,^/,,' -T - |
        docker import - "$name" >/dev/null
}

build_images() {
    local tag
    base_image base:latest "$workdir/dohle"
    base_image base:kafka "$workdir/dohle" /bin/sh /bin/bash /bin/sleep
    for tag in latest kafka; do
        tar -c LICENSE deploy/Dockerfile deploy/kafka -C "$workdir" dohle |
            docker build -q -f deploy/Dockerfile --target finished -t "dohle:$tag" \
                --build-arg BASE="base:$tag" --build-arg BINARY=dohle - >>"$workdir/log" 2>&1 ||
            fail "failed to build the image dohle:$tag"
    done
}

container() {
    docker ps -aq --filter "label=com.docker.compose.service=$1"
}

run_dohle() {
    local node=$1
    shift
    docker exec "$(container "$node")" dohle "$@"
}

# Prints the name of the active controller's node, as reported by the given node.
active_controller() {
    local id
    id=$(run_dohle "$1" cluster status -o json | grep -A3 '"controller"' | grep -o '"node_id": [0-9]*' |
        grep -o '[0-9]*')
    echo "node-$id"
}

other_node() {
    printf '%s\n' "${nodes[@]}" | grep -v "$1" | head -n 1
}

produce() {
    seq "$1" "$2" | kcat -b "$bootstrap" -P -t orders -X acks=all -X enable.idempotence=true 2>>"$workdir/log" ||
        fail "failed to produce all records"
}

# Checks that the topic contains each record from 1 to the given number exactly once.
check_records() {
    local found
    found=$(timeout 300 kcat -b "$bootstrap" -C -t orders -e -q 2>>"$workdir/log" | sort -n | cksum) ||
        fail "failed to read the records"
    [ "$found" = "$(seq 1 "$1" | cksum)" ] || fail "some of the $1 records are missing or duplicated"
    echo "  Read back all $1 acknowledged records"
}

# Docker restarts a node that has crashed, which would otherwise go unnoticed.
check_for_crashes() {
    local container
    for container in $(docker ps -aq); do
        docker logs "$container" 2>&1 | grep -A1 ' panicked at ' >&2 && fail "a node crashed: it panicked"
        [ "$(docker inspect -f '{{.RestartCount}}' "$container")" = 0 ] || fail "a node crashed: Docker restarted it"
    done
}

one_node() {
    local bootstrap=localhost:9092
    docker-compose -f deploy/compose.yaml up -d 2>>"$workdir/log" || fail "docker-compose failed"
    wait_until "the node is healthy" is_healthy dohle
    run_dohle dohle topic create orders >/dev/null
    produce 1 100
    check_records 100
    check_for_crashes
    docker-compose -f deploy/compose.yaml down -v 2>>"$workdir/log"
}

three_nodes() {
    local killed isolated other
    docker-compose -f deploy/compose-cluster.yaml up -d 2>>"$workdir/log" || fail "docker-compose failed"
    wait_until "the three nodes have formed a cluster" is_cluster_healthy node-1
    for node in "${nodes[@]}"; do
        wait_until "$node is healthy" is_healthy "$node"
    done
    run_dohle node-1 topic create orders --partitions 6 >/dev/null
    produce 1 1000

    killed=$(active_controller node-1) other=$(other_node "$killed")
    echo "Killing the active controller, $killed"
    docker kill "$(container "$killed")" >/dev/null
    produce 1001 2000
    check_records 2000
    docker start "$(container "$killed")" >/dev/null
    wait_until "$killed has caught up" is_cluster_healthy "$other"

    isolated=$(active_controller node-1) other=$(other_node "$isolated")
    echo "Disconnecting the active controller, $isolated, from the network"
    docker network disconnect deploy_default "$(container "$isolated")"
    produce 2001 3000
    check_records 3000
    docker network connect --alias "$isolated" deploy_default "$(container "$isolated")"
    wait_until "$isolated has caught up" is_cluster_healthy "$other"
    check_records 3000
    check_for_crashes
    docker-compose -f deploy/compose-cluster.yaml down -v 2>>"$workdir/log"
}

is_cluster_healthy() {
    run_dohle "$1" cluster status --wait --timeout 1
}

is_healthy() {
    [ "$(docker inspect -f '{{.State.Health.Status}}' "$(container "$1")")" = healthy ]
}

testcontainers() {
    echo "Starting the image with the Kafka modules of Testcontainers"
    KAFKA_TOOLS_LOG=error TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_HOST_OVERRIDE=localhost \
        tests/clients/kafka-tools.sh tests/clients/java/Containers.java dohle:kafka
}

if [ "${1:-}" != within ]; then
    run_in_namespaces "$@"
    exit
fi
workdir=$2
# tests/runner.sh repeats this script once if it fails before the first node is started.
trap 'echo "setup failed: start Docker and build the images" >&2' EXIT
ip link set lo up
isolate_mounts
start_docker
build_images
trap - EXIT
one_node
three_nodes
testcontainers
echo "All container tests passed in $SECONDS s."
