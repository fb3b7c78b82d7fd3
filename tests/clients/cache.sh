# Clients are installed once, outside the tree. Sourced by the scripts that run them.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/dohle

# `install_once FOLDER COMMAND…` runs the command in the folder, unless it has succeeded there before. Tests run side by
# side: whoever comes meanwhile waits for it.
install_once() {
    local folder=$1
    shift
    [ ! -e "$folder/complete" ] || return 0
    mkdir -p "$folder"
    (
        flock 9
        cd "$folder"
        [ ! -e complete ] || exit 0
        "$@" >&2 9>&-
        touch complete
    ) 9>"$folder/lock"
}

# Go's compiler is quicker if it does not optimise; with the same flags, its programs share what they import.
go_flags=(-gcflags='all=-N -l -dwarf=false')
