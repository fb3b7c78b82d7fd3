#!/usr/bin/env bash
# Tests the container image: a single node, a three-node cluster in which one node is killed and one is disconnected
# from the network, the secure variants of the Compose cluster and the Kubernetes manifest, and containers that
# Testcontainers starts in place of Kafka.
#
#   tests/containers.sh [BINARY]    Run as root.
#
# No image is pulled: the base image is built from this machine's libraries and shell. The test runs a private Docker
# daemon in new namespaces. When their first process exits, the kernel kills the others and removes their networks and
# mounts. All files are in a temporary directory, which is removed too.
set -euo pipefail
cd "$(dirname "$0")/.."

nodes=(node-1 node-2 node-3)
bootstrap=localhost:9092,localhost:9192,localhost:9292
# The arguments with which kcat logs in to a secure cluster.
login=()

run_in_namespaces() {
    local binary=${1:-${CARGO_TARGET_DIR:-target}/debug/dohle} program
    [ "$(id -u)" -eq 0 ] || { echo "this test must run as root" >&2 && exit 2; }
    [ -x "$binary" ] || { echo "$binary is missing: cargo build --bins --tests" >&2 && exit 2; }
    for program in curl dockerd docker-compose ip jq kcat java mvn; do
        command -v $program >/dev/null && continue
        echo "$program is missing: apt-get install curl docker.io docker-compose iproute2 jq kcat maven" >&2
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

# Builds a base image from this machine's shell and shared libraries, and a stand-in for the trusted certificates.
# The loader's cache is included, because a compiler may have installed libraries outside the default directories.
build_base_images() {
    local program programs=(/bin/sh /bin/bash /bin/sleep)
    {
        printf '%s\n' tmp /etc/ld.so.cache "${programs[@]}"
        for program in "$workdir/dohle" "${programs[@]}"; do ldd "$program" | grep -o '/[^ ]*'; done
    } | sort -u | tar -C / -ch --no-recursion --absolute-names --transform 's,^/,,' -T - |
        docker import - base >/dev/null
    tar -c --transform 's,.*,etc/ssl/certs/ca-certificates.crt,' LICENSE | docker import - certificates >/dev/null
}

# Builds the image from a prebuilt binary in both ways. The tests use the second, with which a release is built.
build_image() {
    local target
    build_base_images
    install -D -t "$workdir/release-test" "$workdir/dohle"
    for target in finished published; do
        tar -c LICENSE deploy/Dockerfile deploy/kafka -C "$workdir" release-test |
            docker build -q -f deploy/Dockerfile --target $target -t dohle --build-arg BASE=base \
                --build-arg CERTIFICATES=certificates --build-arg BINARY=release-test/dohle \
                --build-arg TARGETARCH=test - >>"$workdir/log" 2>&1 || fail "failed to build the target $target"
        docker run --rm dohle sh -c 'dohle --version && test -s /etc/ssl/certs/ca-certificates.crt' >/dev/null ||
            fail "the target $target lacks the binary or the trusted certificates"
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
    wait_until "$1 reports an active controller" save_controller_id "$1"
    echo "node-$(cat "$workdir/controller")"
}

# Fails during an election, which any pause of the active controller can cause.
save_controller_id() {
    run_dohle "$1" cluster status -o json | jq .controller.node_id >"$workdir/controller"
    grep -qx '[0-9]\+' "$workdir/controller"
}

other_node() {
    printf '%s\n' "${nodes[@]}" | grep -v "$1" | head -n 1
}

produce() {
    seq "$1" "$2" | kcat -b "$bootstrap" "${login[@]}" -P -t orders -X acks=all -X enable.idempotence=true \
        2>>"$workdir/log" || fail "failed to produce all records"
}

# Checks that the topic contains each record from 1 to the given number exactly once. A read can end early, because a
# new leader's high watermark lags until its followers have responded.
check_records() {
    wait_until "each of the $1 records is read exactly once" has_records "$1"
    echo "  Read back all $1 acknowledged records"
}

has_records() {
    local found
    found=$(timeout 300 kcat -b "$bootstrap" "${login[@]}" -C -t orders -e -q 2>>"$workdir/log" | sort -n | cksum) &&
        [ "$found" = "$(seq 1 "$1" | cksum)" ]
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

    killed=$(active_controller node-1)
    other=$(other_node "$killed")
    echo "Killing the active controller, $killed"
    docker kill "$(container "$killed")" >/dev/null
    produce 1001 2000
    check_records 2000
    docker start "$(container "$killed")" >/dev/null
    wait_until "$killed has caught up" is_cluster_healthy "$other"

    isolated=$(active_controller node-1)
    other=$(other_node "$isolated")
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

# Checks that anonymous clients are rejected, and that `admin` can produce and consume. Takes the address of an admin
# port, and the name of a function that runs a `dohle secret` command on the cluster's secret file.
check_secure_cluster() {
    local admin=$1 run_secret=$2 login password
    [ "$(curl -s -o /dev/null -w '%{http_code}' "http://$admin/metrics")" = 401 ] || fail "the admin port is open"
    ! kcat -b "$bootstrap" -L -m 1 &>/dev/null || fail "a client without TLS was served"
    "$run_secret" ca >"$workdir/ca.pem"
    "$run_secret" client-properties >"$workdir/client.properties"
    login=(-X "ssl.ca.location=$workdir/ca.pem" -X ssl.endpoint.identification.algorithm=https)
    ! kcat -b "$bootstrap" "${login[@]}" -X security.protocol=SSL -L -m 1 &>/dev/null ||
        fail "a client without a login was served"
    echo "  Anonymous clients are rejected"

    "$workdir/dohle" topic create orders --admin "$admin" --command-config "$workdir/client.properties" >/dev/null ||
        fail "failed to create a topic with client.properties"
    password=$(sed -n 's/.*password="\(.*\)";/\1/p' "$workdir/client.properties")
    login+=(-X security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=admin)
    login+=(-X "sasl.password=$password")
    produce 1 100
    check_records 100
}

# Succeeds if a container has loaded a secret file with two secrets.
has_rotated_secret() {
    docker logs "$1" 2>&1 | grep 'security.secret_loaded.* fingerprints="[0-9a-f]*,'
}

secure_compose() {
    docker-compose -f deploy/compose-cluster.yaml -f deploy/compose-secure.yaml "$@" 2>>"$workdir/log"
}

compose_secret() {
    secure_compose run --rm -T secret "$1" cluster.secret </dev/null || fail "\`dohle secret $1\` failed"
}

secure_three_nodes() {
    echo "Starting the secure Compose cluster"
    secure_compose up -d || fail "docker-compose failed"
    wait_until "the three nodes have formed a cluster" is_cluster_healthy node-1
    for node in "${nodes[@]}"; do
        wait_until "$node is healthy" is_healthy "$node"
    done
    # The second `up` runs the service that creates the secret again.
    secure_compose up -d || fail "docker-compose failed with an existing secret"
    compose_secret rotate >/dev/null
    check_secure_cluster localhost:9194 compose_secret
    wait_until "node-3 has loaded the new secret" has_rotated_secret "$(container node-3)"
    check_for_crashes
    secure_compose down -v --timeout 0
}

# Prints a field of the pod template of the secure StatefulSet.
pod_field() {
    jq -r "select(.kind == \"StatefulSet\") | .spec.template.spec | $1" "$workdir/manifest.json"
}

kubernetes_secret() {
    "$workdir/dohle" secret "$1" "$workdir/cluster.secret"
}

# Writes the Secret's volume as the kubelet does: the file is behind two symbolic links, one of which is replaced.
publish_secret() {
    local volume=$workdir/secret version=..$1
    install -D -g "$(pod_field .securityContext.fsGroup)" "$workdir/cluster.secret" "$volume/$version/cluster.secret" \
        -m "$(printf %o "$(pod_field '.volumes[0].secret.defaultMode')")"
    ln -s "$version" "$volume/..next"
    mv -T "$volume/..next" "$volume/..data"
    ln -sf ..data/cluster.secret "$volume/cluster.secret"
}

# Starts a container with the pod's user, variables, data and secret, and gives it the names of the pod's Services. It
# needs no configuration file, because a seed takes its node id from its position.
start_pod() {
    local pod=$1 address
    pod_field '.containers[0].env[] | select(.value) | "\(.name)=\(.value)"' |
        sed "s/\$(POD)/$pod/g; s/\$(NAMESPACE)/default/g" >"$workdir/$pod.env"
    install -d -m 2775 -g "$(pod_field .securityContext.fsGroup)" "$workdir/$pod"
    docker run -d --name "$pod" --hostname "$pod" --network pods --read-only --cap-drop ALL --no-healthcheck \
        --user "$(pod_field '.securityContext | "\(.runAsUser):\(.runAsGroup)"')" --env-file "$workdir/$pod.env" \
        -v "$workdir/$pod:$(pod_field '.containers[0].volumeMounts[0].mountPath')" \
        -v "$workdir/secret:$(pod_field '.containers[0].volumeMounts[1].mountPath'):ro" dohle &>>"$workdir/log" ||
        fail "failed to start $pod"
    address=$(docker inspect -f '{{.NetworkSettings.Networks.pods.IPAddress}}' "$pod")
    echo "$address $pod $pod.default.svc dohle" >>/etc/hosts
}

# Runs the pods of the secure manifest in Docker. Nothing here applies its Services or its NetworkPolicy. This needs a
# recent kubectl, which Debian does not have, so it runs only with TEST_CLIENTS=all.
secure_pods() {
    local bootstrap=dohle:9092 pod probe pre_stop
    command -v kubectl >/dev/null || fail "kubectl is missing"
    echo "Starting the pods of the secure Kubernetes manifest"
    kubectl kustomize deploy | kubectl patch --local -f - --type merge -p '{}' -o json >"$workdir/manifest.json"
    kubernetes_secret create >/dev/null
    publish_secret 1
    docker network create pods >/dev/null
    for pod in dohle-{0,1,2}; do start_pod "$pod"; done
    for pod in dohle-{0,1,2}; do
        for probe in $(pod_field '.containers[0] | (.livenessProbe, .readinessProbe).httpGet.path'); do
            wait_until "$probe succeeds on $pod" curl -f "http://$pod:9094$probe"
        done
    done
    kubernetes_secret rotate >/dev/null
    publish_secret 2
    check_secure_cluster dohle:9094 kubernetes_secret
    mapfile -t pre_stop < <(pod_field '.containers[0].lifecycle.preStop.exec.command[]')
    docker exec dohle-2 "${pre_stop[@]}" >/dev/null || fail "the preStop hook failed"
    wait_until "dohle-2 has loaded the new secret" has_rotated_secret dohle-2
    check_for_crashes
    docker rm -f dohle-{0,1,2} >/dev/null
}

testcontainers() {
    echo "Starting the image with the Kafka modules of Testcontainers"
    export KAFKA_TOOLS_LOG=error TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_HOST_OVERRIDE=localhost
    tests/clients/kafka-tools.sh tests/clients/java/Containers.java dohle

    echo "Starting \`dohle dev\` with the example in docs/dev.md"
    local example=$workdir/DohleContainer.java output
    sed -n '/^import com.github.dockerjava/,/^}/p' docs/dev.md >"$example"
    output=$(tests/clients/kafka-tools.sh "$example") || fail "the example failed"
    [ "$output" = '[orders]' ] || fail "the example printed: $output"
}

if [ "${1:-}" != within ]; then
    run_in_namespaces "$@"
    exit
fi
workdir=$2
# tests/runner.sh repeats this script once if it fails before the first node is started.
trap 'echo "setup failed: start Docker and build the image" >&2' EXIT
ip link set lo up
export no_proxy='*'
isolate_mounts
start_docker
build_image
trap - EXIT
one_node
three_nodes
secure_three_nodes
[ "${TEST_CLIENTS:-}" != all ] || secure_pods
testcontainers
echo "All container tests passed in $SECONDS s."
