#!/usr/bin/env bash
# Installs the build's prerequisites and compiles RocksDB. Does nothing if that is already done.
#
# Other scripts source this file. Before that they may set `cargo_profile` (dev, release or dist), set
# `cross_architecture` to build for another processor, and list more Debian packages in the array `packages`. To prepare
# for a plain `cargo build --release`, run it like this:
#
#   cargo_profile=release deploy/setup.sh
set -euo pipefail
if [ "${BASH_SOURCE[0]}" = "$0" ]; then
    [ $# -eq 0 ] || { echo "usage: [cargo_profile=release] deploy/setup.sh" >&2 && exit 2; }
    cd "$(dirname "$0")/.."
fi
source deploy/packages.sh
source deploy/progress.sh
source deploy/rocksdb.sh

cargo_profile=${cargo_profile:-dev}

# RocksDB is C++, and its bindings are generated with libclang. The test clients need OpenSSL and zlib.
packages+=(build-essential pkg-config libclang1-14 libclang-common-14-dev zlib1g-dev libssl-dev)

cargo_target='' cargo_options=()
if [ -n "${cross_architecture:-}" ]; then
    cargo_target=$cross_architecture-unknown-linux-gnu
    cargo_options=(--target "$cargo_target" --config "target.$cargo_target.linker='$cross_architecture-linux-gnu-gcc'")
    packages+=("g++-${cross_architecture/_/-}-linux-gnu")
    # libclang would otherwise read this machine's C headers.
    export "BINDGEN_EXTRA_CLANG_ARGS_${cargo_target//-/_}=--sysroot=/usr/$cross_architecture-linux-gnu"
fi

# There are no examples. `--examples` gives dependencies the features that they have in tests, so that the tests can
# reuse this build. Optimised builds do not enable those features.
build() {
    if [ "$cargo_profile" = dev ]; then
        with_progress "Building Dohle" cargo build --examples "${cargo_options[@]}" "$@"
    else
        with_progress "Building Dohle" cargo build --locked --profile "$cargo_profile" "${cargo_options[@]}" "$@"
    fi
}

if ! command -v cargo >/dev/null; then
    echo "error: Rust is not installed" >&2
    echo "hint: follow the instructions at https://rustup.rs, then run this command again" >&2
    exit 1
fi
if [[ $(realpath -m "${CARGO_TARGET_DIR:-target}") = *" "* ]]; then
    echo "error: jemalloc cannot be built in a directory whose path contains a space" >&2
    echo "hint: set CARGO_TARGET_DIR to another directory" >&2
    exit 1
fi
if [ -n "$cargo_target" ] && [ ! -d "$(rustc --print target-libdir --target "$cargo_target")" ]; then
    echo "error: Rust's standard library for $cargo_target is not installed" >&2
    echo "hint: rustup target add $cargo_target" >&2
    exit 1
fi
install_packages "${packages[@]}"
build_rocksdb
