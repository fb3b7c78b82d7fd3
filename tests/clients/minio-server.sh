#!/usr/bin/env bash
# Runs MinIO: `minio-server.sh [HOST:]PORT DIRECTORY`. The default host is loopback. It keeps its objects in the
# directory, and accepts only requests that are signed with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
#
# The first call installs it from conda-forge into a cache directory (under XDG_CACHE_HOME). `minio-server.sh fetch`
# only installs it. Needs `micromamba`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

version=2025.01.20.14.49.07
home=$cache/minio-$version

fetch() {
    command -v micromamba >/dev/null || { echo "error: micromamba is not installed" >&2 && exit 2; }
    rm -rf conda
    # With this home, micromamba keeps its downloads and its list of environments in the cache directory too.
    HOME=$PWD MAMBA_ROOT_PREFIX=$PWD/mamba \
        micromamba create --quiet --yes --prefix "$PWD/conda" --override-channels -c conda-forge "minio-server=$version"
    rm -rf mamba
}

[[ $# -eq 2 || $* = fetch ]] || { echo "usage: minio-server.sh fetch | [HOST:]PORT DIRECTORY" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0
export MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY
export MINIO_BROWSER=off MINIO_UPDATE=off
address=$1
[[ $address = *:* ]] || address=127.0.0.1:$address
exec "$home/conda/bin/minio" server --quiet --certs-dir "$2/certs" --address "$address" "$2/objects"
