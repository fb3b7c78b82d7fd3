#!/usr/bin/env bash
# Archives a release's data directory, to test that later releases can read it: `record.sh PROGRAM FEATURE_LEVEL`.
#
# The data is a topic with one config override, 100 non-transactional records, an aborted and a committed transaction of
# 100 records each, and a group's committed offset. From level 4 on, there are also a user, an ACL and a quota, from
# level 5 on a deleted topic that can be restored, from level 6 on a registered schema, and from level 7 on a share
# group's start offset. The node is killed, so a node that starts on the directory has to run recovery. An existing
# archive is never overwritten.
set -euo pipefail
program=$(realpath "$1") here=$(dirname "$(realpath "$0")")
archive=$here/level-$2.tar.gz
[ ! -e "$archive" ] || { echo "$archive already exists, and a release's archive must never change" >&2 && exit 1; }
data_dir=$(mktemp -d)
trap 'rm -rf "$data_dir"' EXIT
cd "$data_dir"

flags=()
[ "$2" -lt 6 ] || flags=(--schema-registry-listen 127.0.0.1:18081)
"$program" server --data-dir . --listen 127.0.0.1:19092 --peer-listen 127.0.0.1:19093 --admin-listen 127.0.0.1:19094 \
    --set offsets.topic.num.partitions=1 --set transaction.state.log.num.partitions=1 \
    --set share.coordinator.state.topic.num.partitions=1 --log-level warn "${flags[@]}" &
export DOHLE_ADMIN=127.0.0.1:19094
"$program" cluster status --wait
"$program" topic create orders --partitions 1 --config retention.ms=-1
"$here/../clients/python-client.sh" release_story.py 127.0.0.1:19092
if [ "$2" -ge 4 ]; then
    echo release-test-password | "$program" user create alice --password-stdin
    "$program" acl grant alice --operation read --topic orders
    "$program" quota set --user alice producer_byte_rate=1048576
fi
if [ "$2" -ge 5 ]; then
    "$program" topic create obsolete --partitions 1
    "$program" topic delete obsolete --yes
fi
if [ "$2" -ge 6 ]; then
    curl --fail --silent --show-error --header 'Content-Type: application/json' --data '{"schema": "\"string\""}' \
        http://127.0.0.1:18081/subjects/orders-value/versions
fi
if [ "$2" -ge 7 ]; then
    "$here/../clients/kafka-tools.sh" kafka-share-groups --bootstrap-server 127.0.0.1:19092 --group workers \
        --topic orders --reset-offsets --to-latest --execute
fi
kill -9 $!
wait || true
# RocksDB's info log and the list of log directories contain this machine's paths. A node can start without them.
# It also creates a new admin token at each start.
tar --exclude 'LOG*' --exclude log_dirs.toml --exclude admin.token --owner 0 --group 0 --numeric-owner --sort name \
    -czf "$archive" .
