#!/usr/bin/env bash
# Tests .ci/publish with small, made-up packages. Stand-ins for gh, docker and `helm push` record what it would publish.
#
#   tests/publish.sh    Needs helm.
set -euo pipefail
cd "$(dirname "$0")/.."
source deploy/architectures.sh

fail() {
    cat "$work/output" "$work/calls" >&2
    echo "error: $1" >&2
    exit 1
}

# The stand-ins fail if FAILING names their command, and keep copies of the files that they were given.
write_stand_ins() {
    mkdir "$work/bin"
    cat >"$work/bin/gh" <<'SCRIPT'
#!/usr/bin/env bash
command="${0##*/} $1"
case $command in
    "helm push") ;;
    helm*) exec "$real_helm" "$@" ;;
    "gh release")
        if [ "$2" = view ]; then
            [ "${FAILING:-}" != "gh release" ] || { echo "HTTP 502" >&2 && exit 1; }
            [ -e "$record_dir/release" ] || { echo "release not found" >&2 && exit 1; }
            exit 0
        fi
        ;;
esac
[ "$command" != "${FAILING:-}" ] || exit 1
echo "${0##*/} $*" >>"$record_dir/calls"
case $command in
    "docker buildx") cp -R "${@: -1}" "$record_dir/context" ;;
    "helm push") cp "$2" "$record_dir/chart.tgz" ;;
    "gh release") for file; do [ ! -f "$file" ] || install -D -t "$record_dir/release" "$file"; done ;;
esac
SCRIPT
    chmod +x "$work/bin/gh"
    ln -s gh "$work/bin/docker"
    ln -s gh "$work/bin/helm"
}

# Usage: write_packages ARCHITECTURE VERSION [GLIBC]
write_packages() (
    local name=dohle-$2-$1-linux deb_architecture
    deb_architecture=$(debian_architecture "$1")
    rm -rf "$work/artifacts/$1"
    umask 022
    mkdir -p "$work/artifacts/$1"/{"$name",deb/DEBIAN}
    cd "$work/artifacts/$1"
    echo "$1" >"$name/dohle"
    chmod +x "$name/dohle"
    echo licences | tee {.,"$name"}/{THIRD-PARTY-LICENSES.txt,COPYRIGHT-library.html} >/dev/null
    tar -czf "$name.tar.gz" "$name"
    printf '%s\n' "Package: dohle" "Version: $2" "Architecture: $deb_architecture" "Maintainer: Test" \
        "Depends: libc6 (>= ${3:-2.34}), libgcc-s1" "Description: Test" >deb/DEBIAN/control
    dpkg-deb --root-owner-group --build deb "dohle_$2_$deb_architecture.deb" >/dev/null
    rm -r "$name" deb
    sha256sum -- * >../SHA256SUMS
    mv ../SHA256SUMS .
)

# Usage: start_case VERSION
start_case() {
    rm -rf "$work"/{release,context,chart.tgz}
    write_packages x86_64 "$1"
    write_packages aarch64 "$1"
}

publish() {
    : >"$work/calls"
    PATH=$work/bin:$PATH .ci/publish "$1" "$work/artifacts" "${2:-registry.test/Owner}" &>"$work/output"
}

# Usage: check_refused MESSAGE TAG [REGISTRY/OWNER]
check_refused() {
    if publish "${@:2}"; then fail "the release was not refused with \"$1\""; fi
    grep -qF "$1" "$work/output" || fail "the error does not contain \"$1\""
    [ ! -s "$work/calls" ] || fail "something was published before the error \"$1\""
}

test_release() {
    local image=registry.test/owner/dohle:7.8.9 expected images
    start_case 7.8.9
    publish v7.8.9 || fail "the release failed"
    [ "$(cut -d' ' -f1 "$work/calls" | xargs)" = "docker helm gh" ] || fail "the steps ran in the wrong order"

    grep -qF -- "--push --platform linux/amd64,linux/arm64 --target published --tag $image " "$work/calls" ||
        fail "the image was not pushed for both architectures"
    [ "$(cat "$work"/context/release-{amd64,arm64}/dohle | xargs)" = "x86_64 aarch64" ] ||
        fail "the image has the wrong binaries"
    [ -x "$work/context/release-arm64/dohle" ] || fail "the image's binary is not executable"

    grep -qx 'helm push .* oci://registry.test/owner/charts' "$work/calls" || fail "the chart was pushed elsewhere"
    [ "$(helm show chart "$work/chart.tgz" | grep -cxE '(version|appVersion): 7\.8\.9')" = 2 ] ||
        fail "the chart has the wrong versions"
    images=$(helm template dohle "$work/chart.tgz" --kube-version 1.34.0 --set insecure=true |
        sed -n 's/^ *image: //p' | sort -u)
    [ "$images" = "\"$image\"" ] || fail "the chart runs $images instead of $image"

    expected=$(printf '%s\n' COPYRIGHT-library.html THIRD-PARTY-LICENSES.txt dohle-7.8.9.tgz \
        dohle-7.8.9-{aarch64,x86_64}-linux.tar.gz dohle_7.8.9_{amd64,arm64}.deb | sort)
    [ "$(cd "$work/release" && sha256sum --check SHA256SUMS | sed 's/: OK$//' | sort)" = "$expected" ] ||
        fail "the release has the wrong files or checksums"
    if grep -q -- --prerelease "$work/calls"; then fail "the release was marked as a pre-release"; fi

    check_refused "the release v7.8.9 exists" v7.8.9
}

test_pre_release() {
    start_case 7.8.9-rc.1
    if FAILING="docker buildx" publish v7.8.9-rc.1; then fail "a failed push was ignored"; fi
    [ ! -s "$work/calls" ] || fail "something that refers to a missing image was published"
    publish v7.8.9-rc.1 || fail "the second attempt failed"
    grep -q -- --prerelease "$work/calls" || fail "the pre-release was not marked"
}

test_errors() {
    start_case 7.8.9
    FAILING="gh release" check_refused "failed to check whether" v7.8.9
    check_refused "tag v7.8.0 needs" v7.8.0
    check_refused "does not have the form" v7.8.9 /owner
    echo more >>"$work/artifacts/aarch64/dohle_7.8.9_arm64.deb"
    check_refused "are damaged" v7.8.9
    write_packages aarch64 7.8.9 2.39
    check_refused "needs glibc 2.39" v7.8.9
    write_packages aarch64 7.8.9+unoptimised
    check_refused "needs dohle-7.8.9-aarch64-linux.tar.gz" v7.8.9
    check_refused "is not a tag" v7.8.9+unoptimised
    rm -r "$work/artifacts/aarch64"
    check_refused "no packages for aarch64" v7.8.9
}

real_helm=$(command -v helm) || { echo "error: helm is missing" >&2 && exit 2; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export real_helm record_dir=$work
write_stand_ins
test_release
test_pre_release
test_errors
echo "All publishing tests passed."
