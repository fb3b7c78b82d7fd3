#!/usr/bin/env bash
# Runs commands from a page in docs/ with a client library installed: `first-program.sh INSTALL_COMMANDS COMMAND`.
#
# The working directory contains the files of the page's program. The first call copies them to a cache directory, and
# runs the install commands there. A change to the files or to those commands selects a new directory.
set -euo pipefail
source "$(dirname "$0")/cache.sh"

[ $# -eq 2 ] || { echo "usage: first-program.sh INSTALL_COMMANDS COMMAND" >&2 && exit 2; }
files=$PWD
home=$cache/first-program-$(cat - "$files"/* <<<"$1" | cksum | cut -d' ' -f1)

fetch() {
    # A failed attempt may have left files, such as go.mod, that the commands refuse to overwrite.
    find . -mindepth 1 ! -name lock -delete
    cp "$files"/* .
    bash -ec "$1"
}

# The flags of the other Go programs let this one use the packages that were compiled for them.
export GOFLAGS="${GOFLAGS:-} '${go_flags[*]}'"
install_once "$home" fetch "$1"
cd "$home"
exec bash -ec "$2"
