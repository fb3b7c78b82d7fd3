#!/usr/bin/env bash
# Runs librdkafka's own tests against three nodes, and compares what comes of them with librdkafka-suite.md:
#
#   librdkafka-suite.sh              every test that the table expects to pass or to fail; about 40 minutes
#   librdkafka-suite.sh 0011 0081    only these; a test's output is shown when it is not as the table says
#   librdkafka-suite.sh fetch        builds them and does nothing else
#
# The source is that of this checkout's locked rdkafka-sys; the first call builds it in a cache folder
# (LIBRDKAFKA_SUITE_HOME, or below XDG_CACHE_HOME) and leaves nothing in the tree. With DOHLE_TEST_SERVER another
# program takes the flags of `dohle server`: tests/clients/kafka-server.sh tells what Apache Kafka does.
# TEST_CONSUMER_GROUP_PROTOCOL=consumer has its groups use the newer protocol, for which the subscriptions of 0045 are
# not written: they fail with Apache Kafka too.
# Needs cargo, make, gcc and g++, the headers of zlib, OpenSSL and RapidJSON (Debian: zlib1g-dev libssl-dev
# rapidjson-dev), and javac and mvn for Kafka's own programs. Its zstd is the one that Dohle is built with.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
table=$here/librdkafka-suite.md

cd "$here/../.."
metadata=$(cargo metadata --locked --format-version 1)
manifest() { grep -o '"manifest_path":"[^"]*/'"$1"'-[^"/]*/Cargo.toml"' <<<"$metadata" | cut -d'"' -f4; }
crate=$(manifest rdkafka-sys)
target=$(grep -o '"target_directory":"[^"]*"' <<<"$metadata" | cut -d'"' -f4)
home=${LIBRDKAFKA_SUITE_HOME:-${XDG_CACHE_HOME:-$HOME/.cache}/dohle/librdkafka-suite}-$(basename "$(dirname "$crate")")

# Builds beside the folder that is meant and renames: a folder under its own name is complete, whoever else builds.
fetch() {
    [ ! -d "$home" ] || return 0
    mkdir -p "$(dirname "$home")"
    local unfinished zstd_header zstd_library
    cargo build --locked --bin dohle
    zstd_header=$(dirname "$(manifest zstd-sys)")/zstd/lib
    zstd_library=$(dirname "$(find "$target/debug/build" -path '*/zstd-sys-*/out/libzstd.a' -print -quit)")
    unfinished=$(mktemp -d "$home.XXXXXX")
    cp -R "$(dirname "$crate")/librdkafka/." "$unfinished"
    (cd "$unfinished" && ./configure --disable-gssapi --disable-curl --enable-zstd --disable-lz4-ext \
        --CPPFLAGS="-I$zstd_header" --LDFLAGS="-L$zstd_library" &&
        grep -q WITH_ZSTD config.h && grep -q WITH_RAPIDJSON config.h &&
        make -j"$(nproc)" libs && make -C tests -j"$(nproc)" test-runner) >"$unfinished/log" 2>&1 ||
        { tail -30 "$unfinished/log" >&2 && rm -rf "$unfinished" && exit 1; }
    mv -T "$unfinished" "$home" 2>/dev/null || rm -rf "$unfinished"
}

is_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

free_port() {
    local port
    while port=$((RANDOM % 20000 + 12000)) && is_open "$port"; do :; done
    echo "$port"
}

# Starts three nodes and waits until they take connections; whatever happens, they end with this script. The suite has
# tests for clusters that create topics by themselves (`default`), and for others (`noautocreate`).
start() {
    local scenario=$1 program=${DOHLE_TEST_SERVER:-$target/debug/dohle} ports=() peers=() bootstrap seeds node
    for node in 0 1 2; do ports+=("$(free_port)") peers+=("127.0.0.1:$(free_port)"); done
    bootstrap=$(printf ',127.0.0.1:%s' "${ports[@]}") seeds=$(IFS=, && echo "${peers[*]}")
    for node in 0 1 2; do
        mkdir -p "$folder/$scenario/$node"
        env -u DOHLE_TEST_SERVER "$program" server --data-dir "$folder/$scenario/$node" --seeds "$seeds" \
            --listen "127.0.0.1:${ports[node]}" --peer-listen "${peers[node]}" \
            --admin-listen "127.0.0.1:$(free_port)" --set num.partitions=4 --set default.replication.factor=3 \
            --set auto.create.topics.enable="$([ "$scenario" = default ] && echo true || echo false)" \
            >"$folder/$scenario/$node.log" 2>&1 &
        servers+=($!)
    done
    for node in 0 1 2; do
        until is_open "${ports[node]}"; do
            kill -0 "${servers[-1]}" 2>/dev/null || { cat "$folder/$scenario"/*.log >&2 && exit 1; }
            sleep 0.2
        done
    done
    # The tests are told of one cluster and make topics of names nobody else has.
    printf '%s\n' "bootstrap.servers=${bootstrap#,}" broker.address.family=v4 test.topic.random=true \
        test.timeout.multiplier=2 >"$folder/$scenario/test.conf"
}

# Puts Kafka's jars and tools where the tests look for them, and what runs their own programs in Java.
install_tools() {
    local bin=$folder/kafka/bin jars tool
    jars=$("$here/kafka-tools.sh" fetch)
    mkdir -p "$bin"
    ln -s "$jars" "$folder/kafka/libs"
    for tool in kafka-topics kafka-acls; do
        printf '#!/bin/sh\nexec "%s/kafka-tools.sh" %s "$@"\n' "$here" $tool >"$bin/$tool.sh"
    done
    # shellcheck disable=SC2016 # the generated script expands the variable
    printf '#!/bin/sh\nexec java -cp "$CLASSPATH:%s/*" "$@"\n' "$jars" >"$bin/kafka-run-class.sh"
    chmod +x "$bin"/*.sh
}

stop() {
    if [ ${#servers[@]} -gt 0 ] && kill "${servers[@]}" 2>/dev/null; then wait "${servers[@]}" || true; fi
    rm -rf "$folder"
}

# The kind of cluster that a test is for.
scenario_of() {
    local entry
    entry=$(awk -v RS='_TEST\\(' -v name="$1," 'index($0, name) == 1' "$home/tests/test.c")
    [[ $entry = *'"noautocreate"'* ]] && echo noautocreate || echo default
}

# What comes of one test: pass, fail or skip.
outcome() {
    local name=$1 only=$2 scenario=$3 status=0 config=$folder/$3/test.conf
    (cd "$home/tests" && LD_LIBRARY_PATH=../src:../src-cpp TESTS=$name SUBTESTS=$only TEST_KAFKA_VERSION=4.3.1 \
        KAFKA_PATH=$folder/kafka BROKERS=$(sed -n 's/^bootstrap.servers=//p' "$config") RDKAFKA_TEST_CONF=$config \
        timeout -k 5 900 ./test-runner -L -p1 -s "$scenario") >"$folder/output" 2>&1 || status=$?
    rm -f "$home"/tests/stats_*.json
    sed -i 's/\x1b\[[0-9;]*m//g' "$folder/output"
    if [ $status != 0 ]; then
        echo fail
    # A part of a test that is not there is passed too.
    elif grep -aq "^| $name *| *PASSED" "$folder/output" &&
        grep -aq "${only:+\[ .*$only.*: PASS}" "$folder/output"; then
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
folder=$(mktemp -d) servers=()
trap stop EXIT
install_tools

surprises=0
while IFS='|' read -r _ name only expected _; do
    read -r name <<<"$name" && read -r only <<<"$only" && read -r expected <<<"$expected"
    [[ $expected = pass || $expected = fail ]] || continue
    is_wanted "$name" "$@" || continue
    began=$SECONDS
    scenario=$(scenario_of "$name")
    [ -e "$folder/$scenario/test.conf" ] || start "$scenario"
    actual=$(outcome "$name" "$only" "$scenario")
    printf '%-28s %-24s %-4s %3d s' "$name" "$only" "$actual" $((SECONDS - began))
    if [ "$actual" = "$expected" ]; then
        echo
    else
        echo "  but the table says $expected"
        surprises=$((surprises + 1))
        [ $# = 0 ] || cat "$folder/output"
    fi
done < <(grep '^| [0-9]' "$table")
[ $surprises = 0 ] || { echo "$surprises tests are not as $table says" >&2 && exit 1; }
