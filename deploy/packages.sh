# Installs Debian packages, and checks the toolchains that Debian lacks. Sourced by the scripts that need them.
# shellcheck shell=bash

# Installs those of the given packages that are missing. On a terminal, prompts before it uses sudo.
install_packages() {
    if ! command -v dpkg-query >/dev/null; then
        echo "This is not a Debian system. Make sure that the equivalents of these packages are installed: $*" >&2
        return
    fi
    local package missing=() sudo=()
    for package in "$@"; do
        # Newer Debian releases have no libclang 14.
        if [[ $package = libclang* ]] && is_installed libclang-dev; then continue; fi
        is_installed "$package" || missing+=("$package")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    if [ "$(id -u)" -ne 0 ]; then
        sudo=(sudo)
        if ! confirm "These packages are missing: ${missing[*]}"$'\n'"Install them with sudo apt-get?"; then
            echo "error: required packages are not installed" >&2
            echo "hint: sudo apt-get install ${missing[*]}" >&2
            exit 1
        fi
    fi
    echo "Installing: ${missing[*]}"
    local install=("${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y)
    install+=(--no-install-recommends --no-remove)
    "${sudo[@]}" apt-get update -qq
    "${install[@]}" "${missing[@]}" || "${install[@]}" "${missing[@]/#libclang*/libclang-dev}"
}

# Installs a server of which only the programs are needed. Debian starts and enables the service of a new package, so
# this stops and disables it again. A server that was already installed is left as it is.
install_without_service() {
    if command -v "$1" >/dev/null; then return; fi
    install_packages "$1"
    is_installed "$1" || return 0
    local sudo=()
    [ "$(id -u)" -eq 0 ] || sudo=(sudo)
    "${sudo[@]}" invoke-rc.d --quiet "$1" stop || echo "warning: failed to stop the $1 service" >&2
    "${sudo[@]}" update-rc.d "$1" disable || echo "warning: failed to disable the $1 service" >&2
}

# Fails with a message unless all given toolchains are recent enough: gcc, go, java, maven, node or python. The scripts
# do not install them, because Debian's versions are too old.
require_toolchains() {
    local toolchain minimum query found status=0
    for toolchain in "$@"; do
        case $toolchain in
            gcc) minimum=16 query=(gcc -dumpversion) ;;
            go) minimum=1.27 query=(go env GOVERSION) ;;
            java) minimum=25 query=(javac --version) ;;
            maven) minimum=3.10 query=(mvn --batch-mode --version) ;;
            node) minimum=26 query=(node --version) ;;
            python) minimum=3.15 query=(python3 --version) ;;
        esac
        # The version is the first number that is not part of a colour code.
        found=$("${query[@]}" 2>/dev/null | grep -oP '(^|[ a-z])\K[0-9]+(\.[0-9]+)*' | sed -n 1p) || true
        if printf '%s\n' "$minimum" "$found" | sort --version-sort --check=quiet; then continue; fi
        echo "error: $toolchain $minimum or later is required, but ${found:-none} was found" >&2
        echo "hint: install it, and check the version with ${query[*]}" >&2
        status=1
    done
    return $status
}

is_installed() {
    dpkg-query -W -f='${Status}' "$1" 2>/dev/null | grep -q 'ok installed'
}

# Prompts on the terminal and succeeds if the reply is yes. Succeeds without a prompt if there is no terminal.
confirm() {
    [ -t 0 ] || return 0
    local reply
    read -r -p "$1 [y/N] " reply && [[ $reply = [yY]* ]]
}
