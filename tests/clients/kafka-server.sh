#!/usr/bin/env bash
# Starts Apache Kafka with the flags of `dohle server`, so that a test's expectations can be checked against Kafka.
#
#   DOHLE_TEST_SERVER=tests/clients/kafka-server.sh cargo test --test it clients
#
# As in Dohle, a node's id is its position in the seed list. The controller uses the peer port. There is no admin port.
# KAFKA_SERVER_JVM replaces the JVM's flags, and KAFKA_SERVER_LOG sets the log level.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

data_dir='' listen='' peer='' seeds='' settings=()
[ "${1:-}" = server ] || { echo "kafka-server.sh: only the \`server\` command is supported" >&2 && exit 2; }
shift
while [ $# -gt 0 ]; do
    case $1 in
        --data-dir) data_dir=$2 ;;
        --listen) listen=$2 ;;
        --peer-listen) peer=$2 ;;
        --seeds) seeds=$2 ;;
        --set) settings+=("$2") ;;
        --admin-listen | --log) ;;
        *) echo "kafka-server.sh: unknown flag $1" >&2 && exit 2 ;;
    esac
    shift 2
done
[[ $listen = *://* ]] || listen=PLAINTEXT://$listen
IFS=, read -ra seeds <<<"${seeds:-$peer}"

id=0 voters=''
for position in "${!seeds[@]}"; do
    voters+=${voters:+,}$((position + 1))@${seeds[position]}
    [ "${seeds[position]}" != "$peer" ] || id=$((position + 1))
done
replication_factor=$((${#seeds[@]} < 3 ? 1 : 3))

cat >"$data_dir/server.properties" <<SETTINGS
process.roles=broker,controller
node.id=$id
controller.quorum.voters=$voters
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT
listeners=$listen,CONTROLLER://$peer
advertised.listeners=$listen
log.dirs=$data_dir/log
offsets.topic.replication.factor=$replication_factor
transaction.state.log.replication.factor=$replication_factor
$(printf '%s\n' "${settings[@]}")
SETTINGS
if [ ! -e "$data_dir/log/meta.properties" ]; then
    "$here/kafka-tools.sh" kafka-storage format --ignore-formatted -t AAAAAAAAQACAAAAAAAAAAA \
        -c "$data_dir/server.properties" >&2
fi
export KAFKA_TOOLS_JVM=${KAFKA_SERVER_JVM:--Xms256m -Xmx1g -XX:+UseG1GC} KAFKA_TOOLS_LOG=${KAFKA_SERVER_LOG:-info}
exec "$here/kafka-tools.sh" kafka-server-start "$data_dir/server.properties" >&2
