#!/usr/bin/env bash
# Runs one of Apache Kafka's own programs: `kafka-tools.sh kafka-topics --bootstrap-server localhost:9092 --list`.
#
# The first call downloads Kafka's jars with Maven into a cache directory (KAFKA_TOOLS_HOME, or under XDG_CACHE_HOME).
# `kafka-tools.sh fetch` only downloads them and prints that directory. Needs `java` (25 or newer) and `mvn`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

version=4.4.0
# The Maven artifacts: Kafka's tools, the server (whose file formats the tools read), a logger that writes to standard
# error, Connect with the file and MirrorMaker connectors, Streams, and Testcontainers.
jars=("org.apache.kafka:kafka-tools:$version" "org.apache.kafka:kafka_2.13:$version"
    org.slf4j:slf4j-api:2.0.20 org.slf4j:slf4j-simple:2.0.20
    "org.apache.kafka:connect-runtime:$version" "org.apache.kafka:connect-file:$version"
    "org.apache.kafka:connect-mirror:$version" "org.apache.kafka:kafka-streams:$version"
    org.testcontainers:testcontainers-kafka:2.0.5)
home=${KAFKA_TOOLS_HOME:-$cache/kafka}-$version-$(cksum <<<"${jars[*]}" | cut -d' ' -f1)
# Most of these programs run for only seconds, so they need no optimising compiler or concurrent garbage collector.
quick_jvm=(-XX:+UseSerialGC -XX:TieredStopAtLevel=1)
# Without these, Java prints warnings when Kafka loads the native code of a compression library, or unmaps an index.
permissions=(--enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow)

project() {
    echo '<project><modelVersion>4.0.0</modelVersion><groupId>dohle</groupId><artifactId>kafka-tools</artifactId>'
    echo '<version>1</version><packaging>pom</packaging><dependencies>'
    local jar
    for jar in "${jars[@]}"; do
        IFS=: read -r group name release <<<"$jar"
        echo "<dependency><groupId>$group</groupId><artifactId>$name</artifactId>"
        echo "<version>$release</version></dependency>"
    done
    echo '</dependencies></project>'
}

fetch() {
    project >pom.xml
    MAVEN_OPTS="${MAVEN_OPTS:-} ${quick_jvm[*]}" mvn -q -B dependency:copy-dependencies -DoutputDirectory="$home"
    archive_classes || true
}

# Creates a class data sharing archive, because loading classes takes half of a tool's run time. The class list comes
# from a tool that fails to connect. The tools still work if the archive is missing or was made by another JVM.
archive_classes() {
    printf '%s\n' request.timeout.ms=500 default.api.timeout.ms=500 >settings
    java -XX:DumpLoadedClassList=classes -cp "$home/*" "$(main_class kafka-topics)" --list \
        --bootstrap-server 127.0.0.1:1 --command-config settings &>/dev/null
    java "${permissions[@]}" -Xshare:dump -XX:SharedClassListFile=classes -XX:SharedArchiveFile=new.jsa \
        -cp "$home/*" &>/dev/null && mv new.jsa classes.jsa
}

main_class() {
    local tools=org.apache.kafka.tools
    case $1 in
        connect-distributed) echo org.apache.kafka.connect.cli.ConnectDistributed ;;
        kafka-acls) echo $tools.AclCommand ;;
        kafka-broker-api-versions) echo $tools.BrokerApiVersionsCommand ;;
        kafka-cluster) echo $tools.ClusterTool ;;
        kafka-configs) echo $tools.ConfigCommand ;;
        kafka-console-consumer) echo $tools.consumer.ConsoleConsumer ;;
        kafka-console-producer) echo $tools.ConsoleProducer ;;
        kafka-console-share-consumer) echo $tools.consumer.ConsoleShareConsumer ;;
        kafka-consumer-groups) echo $tools.consumer.group.ConsumerGroupCommand ;;
        kafka-delete-records) echo $tools.DeleteRecordsCommand ;;
        kafka-dump-log) echo $tools.DumpLogSegments ;;
        kafka-features) echo $tools.FeatureCommand ;;
        kafka-get-offsets) echo $tools.GetOffsetShell ;;
        kafka-groups) echo $tools.GroupsCommand ;;
        kafka-leader-election) echo $tools.LeaderElectionCommand ;;
        kafka-log-dirs) echo $tools.LogDirsCommand ;;
        kafka-metadata-quorum) echo $tools.MetadataQuorumCommand ;;
        kafka-producer-perf-test) echo $tools.ProducerPerformance ;;
        kafka-reassign-partitions) echo $tools.reassign.ReassignPartitionsCommand ;;
        kafka-server-start) echo kafka.Kafka ;;
        kafka-share-groups) echo $tools.consumer.group.ShareGroupCommand ;;
        kafka-storage) echo kafka.tools.StorageTool ;;
        kafka-streams-application-reset) echo $tools.StreamsResetter ;;
        kafka-streams-groups) echo $tools.streams.StreamsGroupCommand ;;
        kafka-topics) echo $tools.TopicCommand ;;
        kafka-transactions) echo $tools.TransactionsCommand ;;
        kafka-verifiable-producer) echo $tools.VerifiableProducer ;;
        *.*) echo "$1" ;;
        *) echo "kafka-tools.sh: unknown program $1; pass the name of its main class instead" >&2 && exit 2 ;;
    esac
}

[ $# -gt 0 ] || { echo "usage: kafka-tools.sh fetch | PROGRAM ARGS…" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || { echo "$home" && exit 0; }
class=$(main_class "$1")
shift
read -ra options <<<"${KAFKA_TOOLS_JVM:--Xmx512m ${quick_jvm[*]}}"
options+=("${permissions[@]}" -Dorg.slf4j.simpleLogger.defaultLogLevel="${KAFKA_TOOLS_LOG:-warn}")
[ ! -e "$home/classes.jsa" ] || options+=(-XX:SharedArchiveFile="$home/classes.jsa" -Xlog:disable)
exec java "${options[@]}" -cp "$home/*" "$class" "$@"
