#!/usr/bin/env bash
# Builds an optimised binary and installs it as PREFIX/bin/dohle.
#
#   deploy/install.sh [PREFIX]
#
# PREFIX defaults to /usr/local for root and to ~/.local for other users.
set -euo pipefail

if [ $# -gt 1 ] || [[ ${1:-} = -* ]]; then
    echo "usage: deploy/install.sh [PREFIX]    (default: /usr/local for root, ~/.local for other users)" >&2
    exit 2
fi
if [ -n "${SUDO_USER:-}" ] && ! command -v cargo >/dev/null; then
    echo "error: Rust is not available under sudo" >&2
    echo "hint: run deploy/install.sh without sudo, then: sudo install ~/.local/bin/dohle /usr/local/bin" >&2
    exit 1
fi
if [ "$(id -u)" -eq 0 ]; then prefix=/usr/local; else prefix=$HOME/.local; fi
bin=$(realpath -ms "${1:-$prefix}/bin")
# Check this now rather than after a long build.
if ! mkdir -p "$bin" 2>/dev/null || [ ! -w "$bin" ]; then
    echo "error: cannot write to $bin" >&2
    echo "hint: run deploy/install.sh ~/.local, then copy the binary with: sudo install ~/.local/bin/dohle $bin" >&2
    exit 1
fi

cd "$(dirname "$0")/.."
cargo_profile=release
source deploy/setup.sh
build --bins

# The rename is atomic, so a service that restarts at this moment never runs a partly written file.
install "${CARGO_TARGET_DIR:-target}/release/dohle" "$bin/.dohle.new"
mv -T "$bin/.dohle.new" "$bin/dohle"
echo "Installed $("$bin/dohle" --version) as $bin/dohle"
found=$(command -v dohle || true)
if [ ! "$found" -ef "$bin/dohle" ]; then
    echo "warning: your PATH does not resolve dohle to $bin/dohle${found:+ (it finds $found)}" >&2
    echo "hint: export PATH=\"$bin:\$PATH\"" >&2
fi
