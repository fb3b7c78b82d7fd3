#!/usr/bin/env bash
# Runs grpcurl, a generic gRPC client: `grpcurl.sh -plaintext localhost:9094 list`.
#
# The first call builds it from its Go module into a cache folder (GRPCURL_HOME, or below XDG_CACHE_HOME);
# `grpcurl.sh fetch` does only that. Needs `go`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

version=${GRPCURL_VERSION:-v1.8.7}
home=${GRPCURL_HOME:-$cache/grpcurl-$version}

GOBIN=$home install_once "$home" go install "${go_flags[@]}" "github.com/fullstorydev/grpcurl/cmd/grpcurl@$version"
[ "${1:-}" != fetch ] || exit 0
exec "$home/grpcurl" "$@"
