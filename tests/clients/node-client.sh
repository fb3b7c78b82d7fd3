#!/usr/bin/env bash
# Runs a script from tests/clients/node with kafkajs installed: `node-client.sh kafkajs_story.js HOST:PORT`.
#
# The first call installs kafkajs with npm in a cache directory (NODE_CLIENTS_HOME, or under XDG_CACHE_HOME).
# `node-client.sh fetch` only installs it. Needs `node` and `npm`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

client=kafkajs@2.2.4
home=${NODE_CLIENTS_HOME:-$cache/node}-${client/@/-}

fetch() {
    npm install --silent --no-audit --no-fund --no-update-notifier --prefix . "$client"
}

[ $# -gt 0 ] || { echo "usage: node-client.sh fetch | SCRIPT ARGS…" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0
script=$(dirname "$0")/node/$1
shift
NODE_PATH=$home/node_modules exec node "$script" "$@"
