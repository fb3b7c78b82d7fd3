#!/usr/bin/env bash
# Builds the files of a release: a tarball, a Debian package and their checksums.
#
#   deploy/package.sh [--binary FILE] [--output DIR]
#
#   --binary FILE   Package this binary instead of building one. It must have been built from this checkout, because
#                   the third-party licences are collected from the dependencies in Cargo.lock.
#   --output DIR    Write the files to this directory. The default is `artifacts` in Cargo's target directory.
#
# The binary needs a C library at least as new as the one it was built with, so build on the oldest supported system.
set -euo pipefail

usage() {
    echo "usage: deploy/package.sh [--binary FILE] [--output DIR]" >&2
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

    "$staging/dohle" man "$root/usr/share/man/man1" >/dev/null
    gzip -9n "$root"/usr/share/man/man1/*.1
    mkdir -p "$root"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    "$staging/dohle" completions bash >"$root/usr/share/bash-completion/completions/dohle"
    "$staging/dohle" completions zsh >"$root/usr/share/zsh/vendor-completions/_dohle"
    "$staging/dohle" completions fish >"$root/usr/share/fish/vendor_completions.d/dohle.fish"

    install -D -t "$root/DEBIAN" deploy/package/{postinst,prerm,postrm}
    find "$root/etc" -type f -printf '/etc/%P\n' | sort >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -exec md5sum {} +) >"$root/DEBIAN/md5sums"
    # dpkg-shlibdeps finds the packages that provide the shared libraries. It expects to run in a source package.
    touch "$staging/debian/control"
    depends=$(cd "$staging" && dpkg-shlibdeps -O "$root/usr/bin/dohle" | sed -n 's/^shlibs:Depends=//p')
    # In a Debian version, a tilde makes a pre-release sort before the release.
    cat >"$root/DEBIAN/control" <<CONTROL
Package: dohle
Version: ${version/-/\~}
Architecture: $(dpkg --print-architecture)
Maintainer: The Dohle maintainers
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: $depends
Section: net
Priority: optional
Description: Kafka-compatible message broker
 Dohle is a replicated message broker that speaks the Apache Kafka protocol.
 One binary contains the broker, the controller and the administration tool.
CONTROL
    dpkg-deb --root-owner-group -Zxz --build "$root" "$staging/$deb" >/dev/null
}

binary='' output=''
while [ $# -gt 0 ]; do
    [ $# -ge 2 ] || usage
    case $1 in
        --binary) binary=$(realpath -m "$2") ;;
        --output) output=$(realpath -m "$2") ;;
        *) usage ;;
    esac
    shift 2
done

cd "$(dirname "$0")/.."
source deploy/packages.sh
install_packages binutils dpkg-dev jq
output=${output:-${CARGO_TARGET_DIR:-target}/artifacts}
if [ -z "$binary" ]; then
    cargo_profile=dist
    source deploy/setup.sh
    build --bins
    binary=${CARGO_TARGET_DIR:-target}/dist/dohle
fi

version=$(cargo metadata --format-version 1 --no-deps | jq -r '.packages[0].version')
[ -x "$binary" ] || { echo "error: $binary is not an executable file" >&2 && exit 1; }
read -r _ binary_version < <("$binary" --version)
if [ "$binary_version" != "$version" ]; then
    echo "error: $binary has version $binary_version, but this checkout needs version $version" >&2
    echo "hint: run deploy/package.sh without --binary to build an optimised binary from this checkout" >&2
    exit 1
fi
tarball=dohle-$version-$(uname -m)-linux.tar.gz
deb=dohle_${version}_$(dpkg --print-architecture).deb

umask 022
staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
strip -o "$staging/dohle" "$binary"
licenses=$staging/THIRD-PARTY-LICENSES.txt
std_licenses=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
echo "Collecting licences"
deploy/package/licenses.sh >"$licenses"

echo "Writing $tarball"
write_tarball
echo "Writing $deb"
write_deb
(cd "$staging" && sha256sum "$tarball" "$deb" >SHA256SUMS)
install -D -m 644 -t "$output" "$staging"/{"$tarball","$deb",SHA256SUMS}
printf '%s\n' "$output"/{"$tarball","$deb",SHA256SUMS}
