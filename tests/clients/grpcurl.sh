#!/usr/bin/env bash
# Runs grpcurl, a generic gRPC client: `grpcurl.sh -plaintext localhost:9094 list`.
#
# The first call builds grpcurl from its Go module in a cache directory (GRPCURL_HOME, or under XDG_CACHE_HOME).
# `grpcurl.sh fetch` only builds it. Needs `go`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

version=${GRPCURL_VERSION:-v1.9.4}
home=${GRPCURL_HOME:-$cache/grpcurl-$version}

GOBIN=$home install_once "$home" go install "${go_flags[@]}" "github.com/fullstorydev/grpcurl/cmd/grpcurl@$version"
[ "${1:-}" != fetch ] || exit 0
exec "$home/grpcurl" "$@"
