#!/usr/bin/env bash
# Prints the licences of the third-party code in the binary: Rust crates, and the C and C++ libraries that they bundle.
#
# Fails if it finds no licence text for a crate, so that a new dependency cannot be released without one.
set -euo pipefail
cd "$(dirname "$0")/../.."
export LC_ALL=C

# Licence files that do not apply to the binary. All others are included, even if they are in a subdirectory.
not_applicable=(
    -e '^(rocksdb|zstd)/COPYING$' # the GPL; both are dual-licensed, and we use them under the other licence
    -e '^(snappy|rocksdb/utilities/transactions/lock)/' # not linked
    -e '^liblz4/(contrib|examples|programs|tests)/' # not linked
    -e '\.(rs|toml)$'
)

# Prints the paths of a crate's licence files, relative to its directory.
license_files() {
    find "$1" -type f -regextype posix-extended \
        -iregex '.*/((un)?licen[cs]e|copying|copyright|notice)[^/]*' -printf '%P\n' |
        { grep -Ev "${not_applicable[@]}" || true; } | sort
}

print_crate() {
    local name=$1 version=$2 license=$3 directory=$4 repository=$5 files file
    printf '\n======== %s %s ========\nLicence: %s\n' "$name" "$version" "$license"
    [ -z "$repository" ] || echo "Source code: $repository"

    # This crate is published without the licence file of the repository that it shares with tonic.
    [ "$name" != tonic-prost ] || directory=$(awk -F'|' '$1 == "tonic" { print $4 }' <<<"$crates")
    files=$(license_files "$directory")
    if [ -n "$files" ]; then
        while read -r file; do
            printf '\n-------- %s --------\n' "$file"
            cat "$directory/$file"
        done <<<"$files"
    elif [[ $license =~ ^(MIT( OR |/))?Apache-2.0( OR MIT)?$ ]]; then
        echo "Used under the Apache License 2.0, which is also the licence of Dohle and is distributed with it."
    else
        echo "error: found no licence text for $name $version in $directory" >&2
        exit 1
    fi

    # RocksDB contains two copies of xxHash, whose licences are only in their headers.
    if [ "$name" = librocksdb-sys ]; then
        for file in rocksdb/util/{xxhash,xxph3}.h; do
            printf '\n-------- %s --------\n' "$file"
            sed -n '/xxHash - Extremely Fast/,/SUCH DAMAGE/p; /SUCH DAMAGE/q' "$directory/$file" | grep .
        done
    fi
}

# `cargo tree` knows which crates are linked, and `cargo metadata` knows where they are. Crates without a source are
# part of this repository. A release has one list, which covers both architectures.
targets=(--target x86_64-unknown-linux-gnu --target aarch64-unknown-linux-gnu)
linked=$(cargo tree --locked "${targets[@]}" --edges normal,no-proc-macro --prefix none | cut -d' ' -f1,2)
crates=$(cargo metadata --locked --format-version 1 | jq -r --arg linked "$linked" '
    .packages[]
    | select(.source and ("\(.name) v\(.version)" | IN($linked | split("\n")[])))
    | [.name, .version, .license, (.manifest_path | rtrimstr("/Cargo.toml")), .repository]
    | join("|")')

echo "Dohle contains the third-party software listed below, and the Rust standard library."
echo "The licences of the standard library are in COPYRIGHT-library.html."
echo "It also contains GCC's C++ library, under the GCC Runtime Library Exception 3.1."
while IFS='|' read -r name version license directory repository; do
    print_crate "$name" "$version" "$license" "$directory" "$repository"
done <<<"$crates"
for file in src/web_console/assets/vendor/*.LICENSE; do
    printf '\n======== %s (web console) ========\n\n' "$(basename "$file" .LICENSE)"
    cat "$file"
done
