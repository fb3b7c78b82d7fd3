#!/usr/bin/env bash
# Runs a script from tests/clients/python with Kafka clients installed: `python-client.sh aiokafka_story.py HOST:PORT`.
# `python-client.sh http ARGS…` runs HTTPie instead.
#
# The first call installs the clients with pip into a virtual environment in a cache directory (PYTHON_CLIENTS_HOME, or
# under XDG_CACHE_HOME). `python-client.sh fetch` only installs them. Needs `python3` with `venv`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

clients=(kafka-python==3.0.13 aiokafka==0.15.0 'confluent-kafka[avro,json,protobuf]==2.16.2' httpie==3.2.4)
home=${PYTHON_CLIENTS_HOME:-$cache/python}-$(cksum <<<"${clients[*]} $(python3 --version)" | cut -d' ' -f1)

fetch() {
    python3 -m venv venv
    venv/bin/pip install --quiet "${clients[@]}"
}

[ $# -gt 0 ] || { echo "usage: python-client.sh fetch | http ARGS… | SCRIPT ARGS…" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0
[ "$1" != http ] || exec "$home/venv/bin/http" "${@:2}"
script=$(dirname "$0")/python/$1
shift
exec "$home/venv/bin/python" -B "$script" "$@"
