#!/usr/bin/env bash
# Runs a script from tests/clients/browser with Playwright installed: `browser.sh screenshots.js BINARY DIR`.
#
# The first call installs the packages with npm in a cache directory. `browser.sh fetch` only installs them. Needs
# `node`, `npm` and `chromium` (or its path in CHROMIUM).
set -euo pipefail
source "$(dirname "$0")/cache.sh"

packages=(playwright-core@1.66.1 axe-core@4.14.2)
home=$cache/browser-$(cksum <<<"${packages[*]}" | cut -d' ' -f1)

fetch() {
    npm install --silent --no-audit --no-fund --no-update-notifier --prefix . "${packages[@]}"
}

[ $# -gt 0 ] || { echo "usage: browser.sh fetch | SCRIPT ARGS…" >&2 && exit 2; }
install_once "$home" fetch
[ "$1" != fetch ] || exit 0
script=$(dirname "$0")/browser/$1
shift
NODE_PATH=$home/node_modules exec node "$script" "$@"
