#!/usr/bin/env bash
# Keeps the data directory that a release leaves, for all later ones to read: `record.sh PROGRAM FEATURE_LEVEL`.
#
# In it: a topic with a setting, 100 plain records, 100 of an aborted and 100 of a committed transaction, and the offset
# of a group. The node is killed, so that whoever starts on it has to recover. An archive is never recorded twice.
set -euo pipefail
program=$(realpath "$1") here=$(dirname "$(realpath "$0")")
archive=$here/level-$2.tar.gz
[ ! -e "$archive" ] || { echo "$archive is what a release has promised: it stays as it is" >&2 && exit 1; }
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

"$program" server --data-dir . --listen 127.0.0.1:19092 --peer-listen 127.0.0.1:19093 --admin-listen 127.0.0.1:19094 \
    --set offsets.topic.num.partitions=1 --set transaction.state.log.num.partitions=1 --log-level warn &
export DOHLE_ADMIN=127.0.0.1:19094
"$program" cluster status --wait
"$program" topic create orders --partitions 1 --config retention.ms=-1
"$here/../clients/python-client.sh" release_story.py 127.0.0.1:19092
kill -9 $!
wait || true
# RocksDB's diary and the list of log dirs name this machine's folders, and a node does without them.
tar --exclude 'LOG*' --exclude log_dirs.toml --owner 0 --group 0 --numeric-owner --sort name -czf "$archive" .
