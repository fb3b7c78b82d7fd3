#!/usr/bin/env bash
# Archives the files of a release, so that tests/it/clients/releases.rs can check that later builds still read them.
#
#   tests/releases/create.sh BINARY    Write tests/releases/VERSION.tar.gz. Needs kcat and user namespaces.
#
# The archive has the data directory of one node, its store, a metadata backup and the output of `dohle export`.
# Nothing that the test checks may expire. The exception is the groups, whose retention the test sets itself.
set -euo pipefail

if [[ $# != 1 ]]; then
    echo "usage: tests/releases/create.sh BINARY" >&2
    exit 2
fi

# RocksDB writes the host's name to its tables, so the script continues under a neutral one.
if [[ $(hostname) != dohle-release ]]; then
    exec unshare --map-root-user --uts sh -c 'hostname dohle-release && exec "$@"' sh "$0" "$1"
fi

binary=$(realpath "$1")
version=$("$binary" --version | cut -d ' ' -f 2)
archive=$(dirname "$(realpath "$0")")/$version.tar.gz
kafka=127.0.0.1:7092
export DOHLE_ADMIN=127.0.0.1:7094

# The node stores its paths, so they must say nothing about this machine.
work=/tmp/dohle-release
mkdir "$work"
trap 'jobs -p | xargs -r kill -KILL; wait; rm -rf "$work"' EXIT
cd "$work"
mkdir store

dohle() {
    "$binary" "$@"
}

# Repeats a command until it succeeds, for at most two minutes.
wait_until() {
    local deadline=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        if ((SECONDS > deadline)); then
            echo "timed out waiting for: $*" >&2
            tail -n 20 server.log >&2
            exit 1
        fi
        sleep 0.5
    done
}

# Succeeds if the output of a `dohle` command matches a pattern.
prints() {
    local pattern=$1
    shift
    [[ $(dohle "$@") =~ $pattern ]]
}

create_topic() {
    dohle topic create "$@" --partitions 1 --config retention.ms=-1
}

# The short snapshot interval gives the archive both a snapshot and later log entries.
env -u DOHLE_ADMIN "$binary" server --data-dir "$work/data" --listen "$kafka" --peer-listen 127.0.0.1:7093 \
    --admin-listen "$DOHLE_ADMIN" --schema-registry-listen 127.0.0.1:7081 \
    --set "dohle.remote.url=file://$work/store" --set dohle.remote.check.interval.ms=1s \
    --set log.retention.check.interval.ms=1s --set log.segment.delete.delay.ms=0 --set log.cleaner.backoff.ms=1s \
    --set dohle.topic.delete.grace.ms=36500d --set dohle.quorum.snapshot.entries=50 \
    --set offsets.topic.num.partitions=1 --set transaction.state.log.num.partitions=1 \
    --set share.coordinator.state.topic.num.partitions=1 --set group.initial.rebalance.delay.ms=0 \
    --set broker.session.timeout.ms=60s 2>server.log &
server=$!
wait_until dohle health

echo "Writing settings, a user, an ACL, a quota and a schema"
dohle config set message.max.bytes=2000000
dohle config set --group workers share.auto.offset.reset=earliest
dohle user create alice --password-stdin <<<alice-password
dohle acl grant alice --operation read --topic plain
dohle quota set --user alice producer_byte_rate=1000000
wait_until prints . schema list -o json
dohle schema register typed-value --type avro <<<'"string"'

echo "Writing topics"
create_topic plain
seq 0 4 | dohle topic produce plain
create_topic typed
dohle topic produce typed --value-schema typed-value <<<'"decoded"'
create_topic deleted
dohle topic produce deleted <<<restored
dohle topic delete deleted --yes
create_topic compacted --config cleanup.policy=compact --config segment.ms=1 --config min.cleanable.dirty.ratio=0
printf '%s\n' a:old a:new | dohle topic produce compacted --key-separator :
dohle topic produce compacted --key b <<<last
wait_until prints '^new' topic consume compacted

echo "Writing a committed and an aborted transaction"
create_topic transactions
kcat -P -b "$kafka" -t transactions -X transactional.id=committed <<<committed
mkfifo input
kcat -P -b "$kafka" -t transactions -X transactional.id=aborted <input &
producer=$!
# kcat reads its input in blocks. The unfinished second line fills one, and is never sent.
exec 3>input
printf 'aborted\n%8192s' '' >&3
wait_until prints aborted topic consume transactions
kill -KILL "$producer"
exec 3>&-
dohle transaction abort aborted --yes
dohle topic produce transactions <<<last
wait_until prints last topic consume transactions --read-committed

echo "Writing a tiered topic, and the state of a consumer group and a share group"
create_topic tiered --config remote.storage.enable=true --config dohle.remote.roll.ms=1s --config local.retention.ms=1
seq 0 4 | dohle topic produce tiered
wait_until prints '"local_start_offset": *5' topic describe tiered -o json
dohle topic trim tiered --before-offset 2 --yes
dohle topic consume tiered --group readers --limit 1
dohle topic consume plain --share-group workers --limit 2
seq 5 9 | dohle topic produce tiered
wait_until prints '"local_start_offset": *10' topic describe tiered -o json

# The backup in the store must have the last upload and the group's offset.
uploaded=$SECONDS
has_later_backup() {
    prints '"offsets_age_ms": *([0-9]+)' remote status -o json && ((BASH_REMATCH[1] / 1000 + 1 < SECONDS - uploaded))
}
wait_until has_later_backup

dohle metadata backup "$work/metadata.backup"
dohle export >cluster.toml
kill "$server"
wait "$server"

# RocksDB's own log describes the machine, and is never read.
find data -name 'LOG' -delete -o -name 'LOG.old.*' -delete
tar --create --gzip --file "$archive" --sort name --owner 0 --group 0 --numeric-owner \
    cluster.toml data metadata.backup store
echo "Wrote $archive"
