#!/usr/bin/env bash
# Runs moto's S3 server on loopback: `moto-server.sh PORT`. It keeps its objects in memory, and accepts any signature.
#
# The first call installs it with pip into a virtual environment in a cache directory (under XDG_CACHE_HOME).
# `moto-server.sh fetch` only installs it. Needs `python3` with `venv`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

# `moto[server]` would also install the dependencies of every other AWS service.
packages=('moto[s3]==5.2.7' flask==3.1.3 flask-cors==6.1.0)
home=$cache/moto-$(cksum <<<"${packages[*]} $(python3 --version)" | cut -d' ' -f1)

fetch() {
    python3 -m venv venv
    venv/bin/pip install --quiet --no-compile "${packages[@]}"
}

[ $# -eq 1 ] || { echo "usage: moto-server.sh fetch | PORT" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0
exec "$home/venv/bin/moto_server" --host 127.0.0.1 --port "$1"
