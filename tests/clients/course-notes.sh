#!/usr/bin/env bash
# Runs the commands of common Kafka tutorials as they are written: `course-notes.sh DOHLE native|java`.
#
# tests/it/kafka_tools.rs starts this script in an empty directory, with its own mounts, network and process ids.
set -euo pipefail
[ $$ -eq 1 ] || { echo "run this script with: cargo test --test it course_notes" >&2 && exit 2; }
tools=$(dirname "$0")/kafka-tools.sh
trap '[ $? -eq 0 ] || tail -n 20 ./*.log' EXIT

# Usage: expect PATTERN COMMAND...
# Runs a command, and checks that it succeeds and that its output matches a glob pattern.
expect() {
    local output
    # shellcheck disable=SC2053
    if output=$("${@:2}") && [[ $output == $1 ]]; then return; fi
    echo "'${*:2}' printed '$output', not '$1'"
    return 1
}

# Repeats `expect` for up to five minutes.
eventually() {
    local deadline=$((SECONDS + 300))
    until expect "$@" &>/dev/null; do
        ((SECONDS < deadline)) || { expect "$@" && return; } || return 1
        sleep 0.2
    done
}

start_broker() {
    ip link set lo up
    echo "127.0.0.1 localhost kafka zookeeper $HOSTNAME" >hosts
    mount --bind hosts /etc/hosts
    "$1" kafka-tools install bin
    ln -s "$1" bin/dohle
    ln -s "$1" bin/Kafka-configs
    PATH=$PWD/bin:$PATH
    mkdir config
    printf '%s\n' broker.id=0 log.dirs=data zookeeper.connect=localhost:2181 >config/server.properties
    kafka-server-start.sh config/server.properties 2>server.log &
    eventually '*Kafka Server started*' cat server.log
    expect '*version=1*' cat data/meta.properties
    expect 'Created topic test.' kafka-topics.sh --zookeeper zookeeper:2181 \
        --create --if-not-exists --replication-factor 1 --partitions 1 --topic test
    expect '' kafka-console-producer.sh --broker-list kafka:9092 --topic test <<<one
}

kafkacat() { kcat "$@"; }

run_native() {
    local topics=(kafka-topics.sh --zookeeper zookeeper:2181) server=(--bootstrap-server 127.0.0.1:9092)
    expect test "${topics[@]}" --list
    expect '*Partition: 0*Leader: 0*Replicas: 0*Isr: 0*' "${topics[@]}" --describe --topic test
    expect '' "${topics[@]}" --describe --under-replicated-partitions
    expect '' "${topics[@]}" --describe --unavailable-partitions
    expect 0 dohle metadata ls /brokers/ids
    expect '*"port":9092*' dohle metadata get /brokers/ids/0
    expect test dohle metadata ls /brokers/topics
    expect '*"partitions":{"0":?0?}*' dohle metadata get /brokers/topics/test

    # The consumers would run until they are interrupted, so each gets a flag that limits the number of records.
    expect '' kafkacat -P -b 0 -t test <<<two
    expect $'one\ntwo' kafkacat -C -b 0 -t test -c 2
    expect $'one\ntwo' kafka-console-consumer.sh --bootstrap-server kafka:9092 --topic test --from-beginning \
        --max-messages 2

    local topic=("${server[@]}" --topic first_topic) group=(kafka-consumer-groups "${server[@]}" --group app)
    expect '*Created topic first_topic.' kafka-topics.sh --create "${topic[@]}"
    expect '' kafka-console-producer "${topic[@]}" --producer-property acks=all <<<a
    expect '' kafka-console-producer "${topic[@]}" --property parse.key=true --property key.separator=, <<<k,b
    expect $'null,a\nk,b' kafka-console-consumer "${topic[@]}" --from-beginning --property print.key=true \
        --property key.separator=, --max-messages 2
    expect a kafka-console-consumer "${topic[@]}" --group app --from-beginning --max-messages 1
    expect app kafka-consumer-groups.sh --bootstrap-server kafka:9092 --list
    expect '*LAG*first_topic +( )0 +( )1 +( )2 +( )1 *' "${group[@]}" --describe
    # This consumer starts at the end of the topic, so the reset is repeated until it has seen a commit.
    kafka-console-consumer.sh --bootstrap-server kafka:9092 --topic __consumer_offsets \
        --formatter "kafka.coordinator.group.GroupMetadataManager\$OffsetsMessageFormatter" --max-messages 1 >commit &
    while kill -0 $! 2>/dev/null; do
        expect '*first_topic +( )0 +( )0' "${group[@]}" --reset-offsets --execute --to-earliest --topic first_topic
    done
    expect '?app,first_topic,0?::OffsetAndMetadata?offset=0,*' cat commit

    local configs=(Kafka-configs --zookeeper 127.0.0.1:2181 --entity-type topics --entity-name first_topic)
    expect 'Completed updating*' "${configs[@]}" --add-config min.insync.replicas = 2 --alter
    eventually '*min.insync.replicas=2 *' "${configs[@]}" --describe
    expect 'Completed updating*' "${configs[@]}" --delete-config min.insync.replicas = 2 --alter
    eventually 'Dynamic configs for topic first_topic are:' "${configs[@]}" --describe
    expect '' "${topics[@]}" --delete --topic test
    eventually $'__consumer_offsets\nfirst_topic' "${topics[@]}" --list
}

rest() { curl --silent --fail --noproxy '*' --header 'Content-Type: application/json' "localhost:8083$1" "${@:2}"; }

run_java() {
    # Kafka 4 has moved the class kafka.tools.DumpLogSegments, which kafka-dump-log runs.
    local segment=data/test-0/00000000000000000000
    expect '*baseOffset: 0 *isvalid: true' "$tools" kafka-dump-log --files $segment.log
    expect '*.index @(is empty|passed sanity check).' "$tools" kafka-dump-log --index-sanity-check \
        --files $segment.index

    printf '%s\n' bootstrap.servers=kafka:9092 group.id=workers plugin.discovery=service_load \
        {key,value}.converter=org.apache.kafka.connect.storage.StringConverter \
        {config,offset,status}.storage.replication.factor=1 {offset,status}.storage.partitions=1 \
        config.storage.topic=configs offset.storage.topic=offsets status.storage.topic=statuses >worker.properties
    "$tools" connect-distributed worker.properties &>worker.log &
    eventually '*kafka_cluster_id*' rest /
    expect '*FileStreamSink*FileStreamSource*' rest /connector-plugins
    eventually '*"load"*' rest /connectors --data '{"name": "load", "config":
        {"connector.class": "FileStreamSource", "file": "config/server.properties", "topic": "copied"}}'
    eventually '*"dump"*' rest /connectors --data '{"name": "dump", "config":
        {"connector.class": "FileStreamSink", "file": "copy", "topics": "copied"}}'
    eventually "$(<config/server.properties)" cat copy
    eventually '' rest /connectors/dump --request DELETE
    eventually '?"load"?' rest /connectors
}

start_broker "$1"
"run_$2"
