#!/usr/bin/env bash
# Compares Dohle with Apache Kafka on this machine, and writes a page with charts to target/benchmark.
#
#   deploy/benchmark.sh                        builds a release binary and runs every case
#   deploy/benchmark.sh --dohle PROGRAM CASE…  runs some cases with an existing binary, and keeps the other results
#   deploy/benchmark.sh --render --docs docs   publishes the saved results as docs/benchmark.md
#   deploy/benchmark.sh --help                 lists the cases and the other options
#
# Run it on an otherwise idle Linux machine with 16 GiB of memory and 20 GB of free space in TMPDIR. The two
# sustained cases create a memory cgroup, which usually needs root.
set -euo pipefail
repository=$(cd "$(dirname "$0")/.." && pwd)
compare=$repository/tests/bench/compare.py
source "$repository/deploy/packages.sh"

case " $* " in
    *" --help "* | *" -h "* | *" --render "*) exec "$compare" "$@" ;;
esac
require_toolchains gcc java maven python
packages=(openssl)
case " $* " in
    *" --dohle"[\ =]*)
        install_packages "${packages[@]}"
        exec "$compare" "$@"
        ;;
esac
pushd "$repository" >/dev/null
cargo_profile=release
source deploy/setup.sh
build --bin dohle
dohle=$(realpath "${CARGO_TARGET_DIR:-target}/release/dohle")
popd >/dev/null
exec "$compare" --dohle "$dohle" "$@"
