#!/usr/bin/env bash
# Runs librdkafka's test suite against a three-node cluster, and compares the results with librdkafka-suite.md.
#
#   librdkafka-suite.sh              Run every test that the table expects to pass or fail. Takes about 80 minutes.
#   librdkafka-suite.sh 0011 0081    Run only these tests, and print the output of any with an unexpected result.
#   librdkafka-suite.sh fetch        Only build the suite.
#
# The source comes from the rdkafka-sys version in Cargo.lock. The first call builds it in a cache directory
# (LIBRDKAFKA_SUITE_HOME, or under XDG_CACHE_HOME), with the same zstd as Dohle.
#
# Set DOHLE_TEST_SERVER=tests/clients/kafka-server.sh to run the suite against Apache Kafka instead.
# Set TEST_CONSUMER_GROUP_PROTOCOL=consumer to use the new group protocol. The subscription tests in 0045 do not support
# that protocol, and fail with Apache Kafka too.
#
# Needs cargo, make, gcc, g++, the headers of zlib, OpenSSL and RapidJSON (Debian: zlib1g-dev libssl-dev
# rapidjson-dev), and javac and mvn for Kafka's tools.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
table=$here/librdkafka-suite.md

cd "$here/../.."
metadata=$(cargo metadata --locked --format-version 1)
manifest() { grep -o '"manifest_path":"[^"]*/'"$1"'-[^"/]*/Cargo.toml"' <<<"$metadata" | cut -d'"' -f4; }
crate=$(manifest rdkafka-sys)
target=$(grep -o '"target_directory":"[^"]*"' <<<"$metadata" | cut -d'"' -f4)
home=${LIBRDKAFKA_SUITE_HOME:-${XDG_CACHE_HOME:-$HOME/.cache}/dohle/librdkafka-suite}-$(basename "$(dirname "$crate")")

# Builds in a temporary directory and then renames it, so that concurrent callers never see an incomplete build.
fetch() {
    [ ! -d "$home" ] || return 0
    mkdir -p "$(dirname "$home")"
    local build_dir zstd_header zstd_library
    cargo build --locked --bin dohle
    zstd_header=$(dirname "$(manifest zstd-sys)")/zstd/lib
    zstd_library=$(dirname "$(find "$target/debug/build" -path '*/zstd-sys/*/out/libzstd.a' -print -quit)")
    build_dir=$(mktemp -d "$home.XXXXXX")
    cp -R "$(dirname "$crate")/librdkafka/." "$build_dir"
    # Debian's RapidJSON has an error in a template that is never used, which GCC 15 and later reject by default.
    (cd "$build_dir" && ./configure --disable-gssapi --disable-curl --enable-zstd --disable-lz4-ext \
        --CPPFLAGS="-I$zstd_header" --CXXFLAGS=-Wno-template-body --LDFLAGS="-L$zstd_library" &&
        grep -q WITH_ZSTD config.h && grep -q WITH_RAPIDJSON config.h &&
        make -j"$(nproc)" libs && make -C tests -j"$(nproc)" test-runner) >"$build_dir/log" 2>&1 ||
        { tail -30 "$build_dir/log" >&2 && rm -rf "$build_dir" && exit 1; }
    mv -T "$build_dir" "$home" 2>/dev/null || rm -rf "$build_dir"
}

is_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

free_port() {
    local port
    while port=$((RANDOM % 20000 + 12000)) && is_open "$port"; do :; done
    echo "$port"
}

# Sets `protocol`, and adds to the nodes' `settings` and the clients' `properties`, for one kind of cluster.
configure() {
    local authorizer=(authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        allow.everyone.if.no.acl.found=true)
    case $1 in
        default) ;;
        noautocreate) settings+=(auto.create.topics.enable=false) ;;
        acls) settings+=("${authorizer[@]}") ;;
        sasl)
            protocol=SASL_PLAINTEXT
            # Kafka's brokers are anonymous to each other, and the tests add an ACL to the cluster resource.
            settings+=("${authorizer[@]}" super.users=User:ANONYMOUS connections.max.reauth.ms=10000
                sasl.enabled.mechanisms=SCRAM-SHA-512 "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config=\
org.apache.kafka.common.security.scram.ScramLoginModule required;")
            properties+=(sasl.mechanism=SCRAM-SHA-512 sasl.username=tester sasl.password=tester-secret)
            ;;
        *) echo "$table names an unknown cluster: $1" >&2 && exit 1 ;;
    esac
}

# Starts three nodes and waits until they accept connections. They are stopped when this script exits. Every node has a
# plaintext listener, and the clients use a second listener if the cluster has another protocol.
start() {
    local cluster=$1 program=${DOHLE_TEST_SERVER:-$target/debug/dohle} ports=() peers=() bootstrap seeds node
    local protocol=PLAINTEXT settings=(num.partitions=4 default.replication.factor=3) properties=() plaintext listen
    # The suite's own launcher sets this too, so that tests can let the locks of share groups expire.
    settings+=(group.share.min.record.lock.duration.ms=1000)
    configure "$cluster"
    for node in 0 1 2; do ports+=("$(free_port)") peers+=("127.0.0.1:$(free_port)"); done
    bootstrap=$(printf ',127.0.0.1:%s' "${ports[@]}") seeds=$(IFS=, && echo "${peers[*]}")
    for node in 0 1 2; do
        mkdir -p "$workdir/$cluster/$node"
        listen=$protocol://127.0.0.1:${ports[node]}
        [ $protocol = PLAINTEXT ] || { plaintext=127.0.0.1:$(free_port) && listen+=,PLAINTEXT://$plaintext; }
        local flags=(--listen "$listen" --peer-listen "${peers[node]}" --admin-listen "127.0.0.1:$(free_port)") setting
        for setting in "${settings[@]}"; do flags+=(--set "$setting"); done
        env -u DOHLE_TEST_SERVER "$program" server --data-dir "$workdir/$cluster/$node" --seeds "$seeds" \
            "${flags[@]}" >"$workdir/$cluster/$node.log" 2>&1 &
        servers+=($!)
    done
    for node in 0 1 2; do
        until is_open "${ports[node]}"; do
            kill -0 "${servers[-1]}" 2>/dev/null || { cat "$workdir/$cluster"/*.log >&2 && exit 1; }
            sleep 0.2
        done
    done
    [ "$cluster" != sasl ] || "$here/kafka-tools.sh" kafka-configs --bootstrap-server "$plaintext" --alter \
        --user tester --add-config 'SCRAM-SHA-512=[password=tester-secret]' >/dev/null
    # Many tests share one cluster, so they use random topic names.
    printf '%s\n' "bootstrap.servers=${bootstrap#,}" "security.protocol=$protocol" "${properties[@]}" \
        broker.address.family=v4 test.topic.random=true test.timeout.multiplier=2 >"$workdir/$cluster/test.conf"
}

# Installs Kafka's jars, its tools and a launcher for the suite's Java programs where the tests expect them.
install_tools() {
    local bin=$workdir/kafka/bin jars tool
    jars=$("$here/kafka-tools.sh" fetch)
    mkdir -p "$bin"
    ln -s "$jars" "$workdir/kafka/libs"
    for tool in kafka-topics kafka-acls; do
        printf '#!/bin/sh\nexec "%s/kafka-tools.sh" %s "$@"\n' "$here" $tool >"$bin/$tool.sh"
    done
    # shellcheck disable=SC2016 # the generated script expands the variable
    printf '#!/bin/sh\nexec java -cp "$CLASSPATH:%s/*" "$@"\n' "$jars" >"$bin/kafka-run-class.sh"
    chmod +x "$bin"/*.sh
}

stop() {
    if [ ${#servers[@]} -gt 0 ] && kill "${servers[@]}" 2>/dev/null; then wait "${servers[@]}" || true; fi
    rm -rf "$workdir"
}

# Prints the scenario that a test needs. The suite has one with automatic topic creation (`default`) and one without it
# (`noautocreate`).
find_scenario() {
    local entry
    entry=$(awk -v RS='_TEST\\(' -v name="$1," 'index($0, name) == 1' "$home/tests/test.c")
    [[ $entry = *'"noautocreate"'* ]] && echo noautocreate || echo default
}

# Runs one test and prints its result: pass, fail or skip.
run_test() {
    local name=$1 only=$2 scenario=$3 status=0 config=$workdir/$4/test.conf
    # If the variable CI is set, the suite skips its latency tests and relaxes others. The table lists the full results.
    (cd "$home/tests" && LD_LIBRARY_PATH=../src:../src-cpp TESTS=$name SUBTESTS=$only TEST_KAFKA_VERSION=4.3.1 \
        KAFKA_PATH=$workdir/kafka BROKERS=$(sed -n 's/^bootstrap.servers=//p' "$config") RDKAFKA_TEST_CONF=$config \
        env -u CI timeout -k 5 900 ./test-runner -L -p1 -s "$scenario") >"$workdir/output" 2>&1 || status=$?
    rm -f "$home"/tests/stats_*.json
    sed -i 's/\x1b\[[0-9;]*m//g' "$workdir/output"
    if [ $status != 0 ]; then
        echo fail
    # The runner also reports PASSED if no subtest matches, so check for the subtest's own result.
    elif grep -aq "^| $name *| *PASSED" "$workdir/output" &&
        grep -aq "${only:+\[ .*$only.*: PASS}" "$workdir/output"; then
        echo pass
    else
        echo skip
    fi
}

is_wanted() {
    local name=$1 wanted
    shift
    [ $# -gt 0 ] || return 0
    for wanted in "$@"; do [[ $name != "$wanted"* ]] || return 0; done
    return 1
}

fetch
[ "${1:-}" != fetch ] || exit 0
[ -n "${DOHLE_TEST_SERVER:-}" ] || cargo build --locked --bin dohle
workdir=$(mktemp -d) servers=()
trap stop EXIT
install_tools

mismatches=0
while IFS='|' read -r _ name only expected notes _; do
    read -r name <<<"$name" && read -r only <<<"$only" && read -r expected <<<"$expected"
    [[ $expected = pass || $expected = fail ]] || continue
    is_wanted "$name" "$@" || continue
    started=$SECONDS
    scenario=$(find_scenario "$name")
    cluster=$scenario
    [[ ! $notes =~ on\ the\ ([a-z]+)\ cluster ]] || cluster=${BASH_REMATCH[1]}
    [ -e "$workdir/$cluster/test.conf" ] || start "$cluster"
    actual=$(run_test "$name" "$only" "$scenario" "$cluster")
    printf '%-28s %-24s %-4s %3d s' "$name" "$only" "$actual" $((SECONDS - started))
    if [ "$actual" = "$expected" ]; then
        echo
    else
        echo "  expected: $expected"
        mismatches=$((mismatches + 1))
        [ $# = 0 ] || cat "$workdir/output"
    fi
done < <(grep '^| [0-9]' "$table")
[ $mismatches = 0 ] || { echo "the results of $mismatches tests differ from $table" >&2 && exit 1; }
