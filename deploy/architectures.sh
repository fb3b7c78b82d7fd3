# Describes the architectures of a release, and runs their programs on any machine. Sourced by the scripts that build
# and test packages. An architecture has the name that `uname -m` prints.
# shellcheck shell=bash

# Prints the name that Debian and Docker use for an architecture.
debian_architecture() {
    case $1 in
        x86_64) echo amd64 ;;
        aarch64) echo arm64 ;;
        *) echo "error: unknown architecture $1; use x86_64 or aarch64" >&2 && return 1 ;;
    esac
}

# Sets the array `emulator` to the command that runs programs of an architecture, which is empty for this machine's own.
# The C libraries are those of the cross compiler. Needs packages.sh.
# shellcheck disable=SC2034 # the caller uses the array
find_emulator() {
    emulator=()
    [ "$1" != "$(uname -m)" ] || return 0
    install_packages qemu-user "g++-${1/_/-}-linux-gnu"
    emulator=("qemu-$1" -L "/usr/$1-linux-gnu")
}
