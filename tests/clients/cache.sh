# Installs test clients once, in a cache directory outside the repository. Sourced by the scripts that run them.
# shellcheck shell=bash

# shellcheck disable=SC2034 # used by the scripts that source this file
cache=${XDG_CACHE_HOME:-$HOME/.cache}/dohle

# `install_once DIR COMMAND...` runs the command in the directory, unless it has already succeeded there. Concurrent
# callers wait for the first one.
install_once() {
    local dir=$1
    shift
    [ ! -e "$dir/complete" ] || return 0
    mkdir -p "$dir"
    (
        flock 9
        cd "$dir" || exit
        [ ! -e complete ] || exit 0
        "$@" >&2 9>&-
        touch complete
    ) 9>"$dir/lock"
}

# Disables optimisation to compile faster. Using the same flags everywhere lets the programs share Go's build cache.
# shellcheck disable=SC2034 # used by the scripts that source this file
go_flags=(-gcflags='all=-N -l -dwarf=false')
