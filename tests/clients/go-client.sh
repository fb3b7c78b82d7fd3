#!/usr/bin/env bash
# Builds the programs in tests/clients/go with franz-go and runs one: `go-client.sh story HOST:PORT`.
#
# The first call builds them in a cache directory (GO_CLIENTS_HOME, or under XDG_CACHE_HOME), using Go's module proxy.
# `go-client.sh fetch` only builds them. Needs `go` 1.27 or newer.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

clients=(github.com/twmb/franz-go@v1.22.6 github.com/twmb/franz-go/pkg/kadm@v1.20.1
    github.com/twmb/franz-go/pkg/sr@v1.9.0)
source=$(cd "$(dirname "$0")/go" && pwd)
home=${GO_CLIENTS_HOME:-$cache/go}-$(cat "$0" "$source"/*.go | cksum | cut -d' ' -f1)

fetch() {
    cp "$source"/*.go .
    [ -e go.mod ] || go mod init clients
    go get "${clients[@]}"
    for program in story load copy secure schemas queue; do
        go build "${go_flags[@]}" -o "$program" "$program.go"
    done
}

[ $# -gt 0 ] || { echo "usage: go-client.sh fetch | PROGRAM ARGS…" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0
program=$1
shift
exec "$home/$program" "$@"
