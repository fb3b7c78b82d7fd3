#!/usr/bin/env bash
# Builds the files of a release for one architecture: a tarball, a Debian package, the licences and their checksums.
#
#   deploy/package.sh [--architecture NAME] [--binary FILE] [--output DIR]
#
#   --architecture NAME   x86_64 or aarch64. The default is this machine's, and the other one is cross-compiled.
#   --binary FILE         Package this binary instead of building one. It must have been built from this checkout,
#                         because the third-party licences are collected from the dependencies in Cargo.lock.
#   --output DIR          Write the files here. The default is artifacts/NAME in Cargo's target directory.
#
# The binary may need a C library as new as the one it was built with, so build on the oldest supported system.
#
# For a quick trial, set CARGO_PROFILE_DIST_OPT_LEVEL=0, CARGO_PROFILE_DIST_LTO=off and
# CARGO_PROFILE_DIST_CODEGEN_UNITS=16. The files then have `+unoptimised` in their version, and cannot be published.
set -euo pipefail

usage() {
    echo "usage: deploy/package.sh [--architecture x86_64|aarch64] [--binary FILE] [--output DIR]" >&2
    exit 2
}

# Copies docs/ into the directory $1, so that the links in README.md work.
install_docs() {
    cp -R --no-preserve=mode docs "$1/"
}

write_tarball() {
    local name=${tarball%.tar.gz}
    install -D -t "$staging/$name" "$staging/dohle"
    install -m 644 -t "$staging/$name" README.md LICENSE "$licenses" "$std_licenses" \
        deploy/dohle.service deploy/package/server.properties
    install -D -m 644 -t "$staging/$name/monitoring" deploy/monitoring/*
    install_docs "$staging/$name"
    tar -C "$staging" --sort=name --owner=0 --group=0 --numeric-owner -czf "$staging/$tarball" "$name"
}

run_dohle() {
    "${emulator[@]}" "$staging/dohle" "$@"
}

# Prints the Debian packages that provide the binary's shared libraries. dpkg-shlibdeps cannot be used, because it
# names the cross compiler's packages, which do not exist on the other architecture.
print_dependencies() {
    local headers glibc library
    headers=$("$tools-objdump" --private-headers "$staging/dohle")
    while read -r _ library; do
        case $library in
            ld-linux-* | libc.so.6 | libm.so.6 | libgcc_s.so.1) ;;
            *) echo "error: the binary needs $library, which the package does not provide" >&2 && exit 1 ;;
        esac
    done < <(grep -w NEEDED <<<"$headers")
    glibc=$(grep -oP ' GLIBC_\K[0-9.]+' <<<"$headers" | sort --version-sort | tail -n 1)
    echo "libc6 (>= $glibc), libgcc-s1"
}

write_deb() {
    local root=$staging/debian/dohle depends
    install -D -t "$root/usr/bin" "$staging/dohle"
    install -D -m 644 -t "$root/usr/lib/systemd/system" deploy/dohle.service
    install -D -m 644 -t "$root/usr/share/doc/dohle" README.md "$std_licenses"
    install_docs "$root/usr/share/doc/dohle"
    install -D -m 644 -t "$root/usr/share/dohle/monitoring" deploy/monitoring/*
    # Minimal installations delete everything in /usr/share/doc except files with this name.
    cat LICENSE "$licenses" >"$root/usr/share/doc/dohle/copyright"
    install -D -m 644 -t "$root/etc/dohle" deploy/package/server.properties
    install -D -m 644 deploy/package/needrestart.conf "$root/etc/needrestart/conf.d/dohle.conf"

    run_dohle man "$root/usr/share/man/man1" >/dev/null
    gzip -9n "$root"/usr/share/man/man1/*.1
    mkdir -p "$root"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    run_dohle completions bash >"$root/usr/share/bash-completion/completions/dohle"
    run_dohle completions zsh >"$root/usr/share/zsh/vendor-completions/_dohle"
    run_dohle completions fish >"$root/usr/share/fish/vendor_completions.d/dohle.fish"

    install -D -t "$root/DEBIAN" deploy/package/{postinst,prerm,postrm}
    find "$root/etc" -type f -printf '/etc/%P\n' | sort >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -exec md5sum {} +) >"$root/DEBIAN/md5sums"
    depends=$(print_dependencies)
    # In a Debian version, a tilde makes a pre-release sort before the release.
    cat >"$root/DEBIAN/control" <<CONTROL
Package: dohle
Version: ${version/-/\~}
Architecture: $deb_architecture
Maintainer: The Dohle maintainers
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: $depends
Recommends: ca-certificates
Section: net
Priority: optional
Description: Kafka-compatible message broker
 Dohle is a replicated message broker that speaks the Apache Kafka protocol.
 One binary contains the broker, the controller and the administration tool.
CONTROL
    dpkg-deb --root-owner-group -Zxz --build "$root" "$staging/$deb" >/dev/null
}

architecture=$(uname -m) binary='' output=''
while [ $# -gt 0 ]; do
    [ $# -ge 2 ] || usage
    case $1 in
        --architecture) architecture=$2 ;;
        --binary) binary=$(realpath -m "$2") ;;
        --output) output=$(realpath -m "$2") ;;
        *) usage ;;
    esac
    shift 2
done

cd "$(dirname "$0")/.."
source deploy/packages.sh
source deploy/architectures.sh
deb_architecture=$(debian_architecture "$architecture")
tools=$architecture-linux-gnu
cross_architecture=''
[ "$architecture" = "$(uname -m)" ] || cross_architecture=$architecture
install_packages binutils g++ jq
find_emulator "$architecture"
output=${output:-${CARGO_TARGET_DIR:-target}/artifacts/$architecture}
if [ -z "$binary" ]; then
    cargo_profile=dist
    source deploy/setup.sh
    build --bins
    binary=${CARGO_TARGET_DIR:-target}/${cargo_target:+$cargo_target/}dist/dohle
fi

version=$(cargo metadata --format-version 1 --no-deps | jq -r '.packages[0].version')
[ -x "$binary" ] || { echo "error: $binary is not an executable file" >&2 && exit 1; }
read -r _ binary_version < <("${emulator[@]}" "$binary" --version) ||
    { echo "error: $binary does not run on $architecture" >&2 && exit 1; }
if [[ $binary_version = "$version (unoptimised)" && ${CARGO_PROFILE_DIST_OPT_LEVEL:-} = 0 ]]; then
    version+=+unoptimised
elif [ "$binary_version" != "$version" ]; then
    echo "error: $binary has version $binary_version, but this checkout needs version $version" >&2
    echo "hint: run deploy/package.sh without --binary to build an optimised binary from this checkout" >&2
    exit 1
fi
tarball=dohle-$version-$architecture-linux.tar.gz
deb=dohle_${version}_$deb_architecture.deb

umask 022
staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
"$tools-strip" -o "$staging/dohle" "$binary"
licenses=$staging/THIRD-PARTY-LICENSES.txt
std_licenses=$staging/COPYRIGHT-library.html
echo "Collecting licences"
cp "$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html" "$std_licenses"
deploy/package/licenses.sh >"$licenses"

echo "Writing $tarball"
write_tarball
echo "Writing $deb"
write_deb
# A wildcard in an installation command must not also match the package of a quick trial.
rm -f "$output/dohle_${version}+unoptimised_$deb_architecture.deb"
files=("$tarball" "$deb" "${licenses##*/}" "${std_licenses##*/}")
(cd "$staging" && sha256sum "${files[@]}" >SHA256SUMS)
for file in "${files[@]}" SHA256SUMS; do
    install -D -m 644 -t "$output" "$staging/$file"
    echo "$output/$file"
done
