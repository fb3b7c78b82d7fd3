#!/usr/bin/env bash
# Tests the output of package.sh on a clean Debian system: installation, start, upgrade, removal, purge, and a
# secure node.
#
#   tests/package.sh [DIR]    Run as root. DIR defaults to the default output directory of package.sh.
#
# The system has the same release as this machine and is created by debootstrap in a temporary directory. It runs
# systemd in its own namespaces and cgroup, without a network. All of this is removed when the script exits.
#
# Packages for another architecture get a shorter test instead, which needs no root: their binary runs under qemu-user,
# and serves a producer and a consumer.
set -euo pipefail

fail() {
    echo "error: $1" >&2
    exit 1
}

create_root() {
    local release mirror
    release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    # shellcheck disable=SC2016 # apt-get expands the format
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $release" 'Component: main' |
        sed -n 1p)
    echo "Creating a minimal $release system"
    # The mount namespace keeps debootstrap's mounts from outliving it if it is interrupted.
    unshare --mount debootstrap --variant=minbase --include=systemd "$release" "$root" ${mirror:+"$mirror"} \
        >"$work/log" 2>&1 || fail "debootstrap failed"
    echo "127.0.0.1 localhost" >"$root/etc/hosts" # normally written by the Debian installer
}

# Runs as process 1 of the new namespaces. With /sys and /proc/sys read-only, systemd cannot reconfigure the host.
exec_systemd() {
    mount --bind "$1" "$1"
    cd "$1"
    rm -f dev/console
    mount --bind dev dev # otherwise systemd mounts the host's devices
    mount -t proc proc proc
    mount --bind -o ro proc/sys proc/sys
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    pivot_root . mnt
    umount --lazy /mnt
    exec env -i container=other setpriv --bounding-set=-sys_boot,-sys_module,-sys_time \
        /lib/systemd/systemd --unit=basic.target
}

boot() {
    local hierarchy deadline=$((SECONDS + 60))
    hierarchy=$(findmnt --types cgroup2 --first-only --noheadings --output TARGET) || fail "cgroup2 is not mounted"
    cgroup=$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/${work##*/}
    mkdir "$cgroup"
    (
        echo "$BASHPID" >"$cgroup/cgroup.procs"
        exec unshare --cgroup --ipc --mount --net --pid --uts --fork --kill-child \
            bash -ec "$(declare -f exec_systemd); exec_systemd \"\$1\"" bash "$root"
    ) >"$work/log" 2>&1 &
    unshare_pid=$!
    until systemd_pid=$(pgrep --parent "$unshare_pid" --exact systemd) &&
        guest systemctl is-active --quiet basic.target 2>/dev/null; do
        [ $SECONDS -lt $deadline ] || fail "systemd did not start within 60 s"
        sleep 0.2
    done
}

# Runs a command in the test system. The timeout is needed because the unit has no start timeout.
guest() {
    timeout --foreground 120 nsenter --target "$systemd_pid" --all env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

clean_up() {
    local status=$?
    set +e
    if [ $status -ne 0 ]; then
        tail -n 20 "$work/log" >&2
        [ -z "$systemd_pid" ] || guest journalctl --no-pager --lines 40 --unit dohle >&2
    fi
    # When process 1 of a namespace dies, the kernel kills the other processes in it.
    [ -z "$unshare_pid" ] || { kill -KILL "${systemd_pid:-$unshare_pid}" && wait "$unshare_pid"; } 2>/dev/null
    [ -z "$emulated_pid" ] || { kill -KILL "$emulated_pid" && wait "$emulated_pid"; } 2>/dev/null
    [ -z "$cgroup" ] || find "$cgroup" -depth -type d -delete
    rm -rf --one-file-system "$work"
}

# Prints the node's process id, or 0 if it is not running.
node_pid() {
    guest systemctl show --property MainPID --value dohle
}

data_checksums() {
    find "$root/var/lib/private/dohle/data" -type f -exec sha256sum {} + | sort
}

test_tarball() {
    echo "Testing the tarball"
    tar -C "$root/opt" --strip-components 1 -xf "$artifacts/$tarball"
    guest /opt/dohle --version
    grep -q '^-* rocksdb/LICENSE.Apache' "$root/opt/THIRD-PARTY-LICENSES.txt" || fail "RocksDB's licence is missing"
    grep -q '^-* aws-lc/LICENSE' "$root/opt/THIRD-PARTY-LICENSES.txt" || fail "AWS-LC's licence is missing"
}

test_install() {
    echo "Testing installation"
    cp "$artifacts/$deb" "$root/opt/dohle.deb"
    guest dpkg --install /opt/dohle.deb
    [ "$(node_pid)" = 0 ] || fail "the installation started the node before it could be configured"
    guest systemctl enable --now dohle
    guest dohle topic create orders --partitions 3
}

test_upgrade() {
    echo "Testing an upgrade"
    local pid
    pid=$(node_pid)
    echo 'num.partitions=7' >>"$root/etc/dohle/server.properties"
    dpkg-deb --raw-extract "$artifacts/$deb" "$work/newer"
    sed -i 's/^Version: .*/&+1/' "$work/newer/DEBIAN/control"
    dpkg-deb -Znone --build "$work/newer" "$root/opt/newer.deb" >/dev/null
    guest dpkg --install /opt/newer.deb
    [[ $pid != 0 && $(node_pid) = "$pid" ]] || fail "the upgrade stopped or restarted the node"
    grep -qx 'num.partitions=7' "$root/etc/dohle/server.properties" || fail "the upgrade overwrote the configuration"
    guest systemctl restart dohle
    guest dohle topic describe orders
}

test_purge() {
    echo "Testing removal and purge"
    local before
    guest dpkg --remove dohle
    [ "$(node_pid)" = 0 ] || fail "the node is still running after removal"
    [ -e "$root/etc/dohle/server.properties" ] || fail "the removal deleted the configuration"
    before=$(data_checksums)
    guest dpkg --purge dohle
    [ -z "$(find "$root/etc" -name 'dohle*')" ] || fail "the purge left files in /etc"
    [ "$(data_checksums)" = "$before" ] || fail "the purge changed the data directory"

    echo "Testing that a new installation finds the old data"
    guest dpkg --install /opt/dohle.deb
    guest systemctl start dohle
    guest dohle topic describe orders
}

# Follows the steps in docs/deploy.md for a secure node.
test_secure() {
    echo "Testing a secure node"
    guest systemctl stop dohle
    rm -r "$root/var/lib/dohle" "$root/var/lib/private/dohle"
    guest dohle secret create /opt/cluster.secret
    guest install -D -m 600 /opt/cluster.secret /var/lib/dohle/data/cluster.secret
    echo 'dohle.secure=true' >>"$root/etc/dohle/server.properties"
    guest systemctl start dohle
    guest dohle topic create orders
    guest dohle group list
    ! guest setpriv --reuid=1000 dohle topic list 2>"$work/log" || fail "another user could list the topics"
    grep -q 'requires credentials' "$work/log" || fail "the other user was not asked for credentials"

    guest dohle secret rotate /var/lib/dohle/data/cluster.secret
    guest systemctl restart dohle
    guest dohle topic describe orders
}

# Checks that the tarball and the package hold the same stripped binary, and unpacks it as $work/dohle.
test_binary() {
    tar -C "$work" --strip-components 1 -xf "$artifacts/$tarball" "${tarball%.tar.gz}/dohle"
    dpkg-deb --extract "$artifacts/$deb" "$work/deb"
    cmp "$work/dohle" "$work/deb/usr/bin/dohle" || fail "the tarball and the package have different binaries"
    [[ $(readelf --sections --wide "$work/dohle") != *.symtab* ]] || fail "the binary is not stripped"
    [ "$(dpkg-deb --field "$artifacts/$deb" Architecture)" = "$(debian_architecture "$architecture")" ] ||
        fail "the package is not marked as one for $architecture"
    [ -s "$work/deb/usr/share/man/man1/dohle.1.gz" ] || fail "the package has no man page"
}

# ARM kernels use pages of up to 64 KiB. A program that was linked, or whose jemalloc was built, for smaller pages does
# not start on them.
test_page_size() {
    echo "Testing the page size"
    local alignment statistics
    for alignment in $(readelf --segments --wide "$work/dohle" | awk '$1 == "LOAD" { print $NF }'); do
        ((alignment >= 65536)) || fail "a segment of the binary is aligned to only $alignment bytes"
    done
    # The binary runs no exit handlers, so jemalloc must print its settings earlier: after every 64 KiB of allocations.
    statistics=$(_RJEM_MALLOC_CONF=stats_interval:65536 "${emulator[@]}" "$work/dohle" --version 2>&1)
    [[ $statistics = *"Page size: 65536"* ]] || fail "jemalloc was not built for pages of 64 KiB"
}

# Starts a node on free ports, and sets `bootstrap`.
start_emulated_node() {
    local ready
    exec {node_output}< <(exec "${emulator[@]}" "$work/dohle" dev --port 0 --data-dir "$work/data" --topic orders:3 \
        --log-level info -o json 2>>"$work/log")
    emulated_pid=$!
    read -r -t 300 -u "$node_output" ready || fail "the node did not start"
    bootstrap=$(jq -er .bootstrap_servers <<<"$ready")
}

stop_emulated_node() {
    kill "$emulated_pid"
    wait "$emulated_pid" || fail "the node did not stop cleanly"
    emulated_pid=''
    exec {node_output}<&-
}

# Checksums and compression have code of their own for each architecture. The restart makes RocksDB read what it wrote.
test_emulated_node() {
    local codec bootstrap node_output last=0 found
    echo "Producing under ${emulator[0]}"
    start_emulated_node
    for codec in none gzip snappy lz4 zstd; do
        seq $((last + 1)) $((last + 1000)) | timeout 300 kcat -b "$bootstrap" -P -t orders -X acks=all \
            -X enable.idempotence=true -X compression.codec=$codec || fail "failed to produce with the codec $codec"
        last=$((last + 1000))
    done
    stop_emulated_node

    echo "Consuming in a group after a restart"
    start_emulated_node
    found=$(timeout 300 kcat -b "$bootstrap" -G readers -X auto.offset.reset=earliest -X check.crcs=true -e -q orders |
        sort -n) || fail "failed to consume"
    [ "$found" = "$(seq $last)" ] || fail "some of the $last records are missing or duplicated"
    stop_emulated_node
}

artifacts=${1:+$(realpath -m "$1")}
cd "$(dirname "$0")/.."
artifacts=${artifacts:-${CARGO_TARGET_DIR:-target}/artifacts/$(uname -m)}
[ -e "$artifacts/SHA256SUMS" ] || fail "found no release in $artifacts; run deploy/package.sh first"
(cd "$artifacts" && sha256sum --check SHA256SUMS)
tarball=$(grep -o '[^ ]*\.tar\.gz$' "$artifacts/SHA256SUMS")
deb=$(grep -o '[^ ]*\.deb$' "$artifacts/SHA256SUMS")
architecture=${tarball%-linux.tar.gz}
architecture=${architecture##*-}
source deploy/packages.sh
source deploy/architectures.sh
find_emulator "$architecture"
if [ ${#emulator[@]} -gt 0 ]; then
    install_packages binutils jq kcat
else
    [ "$(id -u)" -eq 0 ] || fail "this test must run as root"
    install_packages binutils debootstrap procps
fi

# Not in /tmp, which often forbids device files.
work=$(mktemp -d /var/tmp/dohle-package.XXXXXX)
root=$work/root cgroup='' unshare_pid='' systemd_pid='' emulated_pid=''
touch "$work/log"
trap clean_up EXIT
test_binary
[ "$architecture" != aarch64 ] || test_page_size
if [ ${#emulator[@]} -gt 0 ]; then
    test_emulated_node
else
    create_root
    boot
    test_tarball
    test_install
    test_upgrade
    test_purge
    test_secure
fi
echo "All package tests passed."
