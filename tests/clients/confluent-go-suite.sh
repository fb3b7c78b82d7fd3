#!/usr/bin/env bash
# Runs confluent-kafka-go's own test of its schema registry client: `confluent-go-suite.sh REGISTRY_URL`.
#
# The first call builds the test in a cache directory (under XDG_CACHE_HOME), using Go's module proxy.
# `confluent-go-suite.sh fetch` only builds it. Needs `go`.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

module=github.com/confluentinc/confluent-kafka-go/v2
version=v2.16.1
home=$cache/confluent-go-$version

fetch() {
    [ -e go.mod ] || go mod init suite
    go mod edit -require "$module@$version"
    go test -mod=mod -vet=off "${go_flags[@]}" -c -o suite "$module/schemaregistry"
    cp -R --no-preserve=mode "$(go list -m -f '{{.Dir}}' "$module")/schemaregistry/test" .
}

[ $# -eq 1 ] || { echo "usage: confluent-go-suite.sh fetch | REGISTRY_URL" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0

# The test reads its schemas from ./test, and its settings from ../kafka.
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
mkdir "$directory"/{kafka,schemaregistry}
cd "$directory/schemaregistry"
ln -s "$home/test" test
echo "{\"SchemaRegistryURL\": \"$1\"}" >../kafka/testconf.json
"$home/suite" -test.v -test.run '^TestClient$'
