#!/usr/bin/env bash
# Tries the images in containers: three nodes, of which one is killed and one cut off from the network, and containers
# that Testcontainers starts because it takes them for Kafka. `deploy/test-containers.sh [BINARY]`, as root.
#
# No image is pulled: bases are made of this machine's libraries and shell. Nothing is left behind: a Docker daemon of
# our own runs in namespaces of our own, and when the first process there ends, the kernel ends the others and takes
# their networks and mounts away. Files lie in a folder that is removed.
set -euo pipefail
cd "$(dirname "$0")/.."

nodes=(node-1 node-2 node-3)
bootstrap=localhost:9092,localhost:9192,localhost:9292

begin() {
    local binary=${1:-${CARGO_TARGET_DIR:-target}/debug/dohle} program
    [ "$(id -u)" -eq 0 ] || { echo "containers need root" >&2 && exit 2; }
    [ -x "$binary" ] || { echo "there is no $binary: cargo build --bins --tests makes it" >&2 && exit 2; }
    for program in dockerd docker-compose ip kcat java mvn; do
        command -v $program >/dev/null && continue
        echo "$program is missing: apt-get install docker.io docker-compose iproute2 kcat maven" >&2
        exit 2
    done
    # The namespaces have no network access, so the clients are installed first.
    tests/clients/kafka-tools.sh fetch || { echo "setup failed: install Kafka's tools" >&2 && exit 1; }
    workdir=$(mktemp -d)
    trap 'end' EXIT
    strip -o "$workdir/dohle" "$binary"
    unshare --mount --net --pid --fork --kill-child --mount-proc --propagation private "$0" within "$workdir"
}

end() {
    find /sys/fs/cgroup -depth -type d -path "*/${workdir##*/}*" -exec rmdir {} + 2>/dev/null || true
    rm -rf "$workdir"
}

# Where Docker writes besides its own folders, it writes into ours.
cover() {
    local covered
    for covered in /etc /opt; do
        mkdir -p "$workdir$covered" "$workdir/work$covered"
        mount -t overlay -o "lowerdir=$covered,upperdir=$workdir$covered,workdir=$workdir/work$covered" overlay $covered
    done
    mount -t tmpfs tmpfs /run
}

start_docker() {
    export DOCKER_HOST=unix://$workdir/docker.sock
    dockerd --host "$DOCKER_HOST" --data-root "$workdir/data" --exec-root "$workdir/run" --pidfile "$workdir/pid" \
        --cgroup-parent "/${workdir##*/}" --exec-opt native.cgroupdriver=cgroupfs \
        --iptables=false --ip-forward=false --ip-masq=false >>"$workdir/log" 2>&1 &
    wait_until "Docker answers" docker version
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

# An image of programs of this machine and the libraries that they need.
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
                --build-arg BASE="base:$tag" --build-arg BINARY=dohle - >>"$workdir/log" 2>&1 || fail "no image"
    done
}

container() {
    docker ps -aq --filter "label=com.docker.compose.service=$1"
}

ask() {
    local node=$1
    shift
    docker exec "$(container "$node")" dohle "$@"
}

# The node with the active controller, as another one sees it.
active() {
    local id
    id=$(ask "$1" cluster status -o json | grep -A3 '"controller"' | grep -o '"node_id": [0-9]*' | grep -o '[0-9]*')
    echo "node-$id"
}

another_than() {
    printf '%s\n' "${nodes[@]}" | grep -v "$1" | head -n 1
}

produce() {
    seq "$1" "$2" | kcat -b "$bootstrap" -P -t orders -X acks=all -X enable.idempotence=true 2>>"$workdir/log" ||
        fail "not all records were taken"
}

# Whether all records up to a number are there, each once.
expect() {
    local found
    found=$(timeout 300 kcat -b "$bootstrap" -C -t orders -e -q 2>>"$workdir/log" | sort -n | cksum) ||
        fail "failed to read the records"
    [ "$found" = "$(seq 1 "$1" | cksum)" ] || fail "not all of the $1 records are there once"
    echo "  $1 records acknowledged, and found again"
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
    docker-compose -f deploy/compose.yaml up -d 2>>"$workdir/log" || fail "docker-compose has failed"
    wait_until "the node is healthy" is_healthy dohle
    ask dohle topic create orders >/dev/null
    produce 1 100
    expect 100
    check_for_crashes
    docker-compose -f deploy/compose.yaml down -v 2>>"$workdir/log"
}

three_nodes() {
    local killed alone other
    docker-compose -f deploy/compose-cluster.yaml up -d 2>>"$workdir/log" || fail "docker-compose has failed"
    wait_until "three nodes are one cluster" whole node-1
    for node in "${nodes[@]}"; do
        wait_until "$node is healthy" is_healthy "$node"
    done
    ask node-1 topic create orders --partitions 6 >/dev/null
    produce 1 1000

    killed=$(active node-1) other=$(another_than "$killed")
    echo "$killed, the active controller, is killed"
    docker kill "$(container "$killed")" >/dev/null
    produce 1001 2000
    expect 2000
    docker start "$(container "$killed")" >/dev/null
    wait_until "$killed has caught up" whole "$other"

    alone=$(active node-1) other=$(another_than "$alone")
    echo "$alone, the active controller, is cut off from the network"
    docker network disconnect deploy_default "$(container "$alone")"
    produce 2001 3000
    expect 3000
    docker network connect --alias "$alone" deploy_default "$(container "$alone")"
    wait_until "$alone has caught up" whole "$other"
    expect 3000
    check_for_crashes
    docker-compose -f deploy/compose-cluster.yaml down -v 2>>"$workdir/log"
}

whole() {
    ask "$1" cluster status --wait --timeout 1
}

is_healthy() {
    [ "$(docker inspect -f '{{.State.Health.Status}}' "$(container "$1")")" = healthy ]
}

testcontainers() {
    echo "Testcontainers takes it for Kafka"
    KAFKA_TOOLS_LOG=error TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_HOST_OVERRIDE=localhost \
        tests/clients/kafka-tools.sh tests/clients/java/Containers.java dohle:kafka
}

if [ "${1:-}" != within ]; then
    begin "$@"
    exit
fi
workdir=$2
# tests/runner.sh repeats this script once if it fails before the first node is started.
trap 'echo "setup failed: start Docker and build the images" >&2' EXIT
ip link set lo up
cover
start_docker
build_images
trap - EXIT
one_node
three_nodes
testcontainers
echo "All this took $SECONDS s"
