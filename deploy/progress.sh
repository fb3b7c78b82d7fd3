# Shows that a long command is still working. Sourced by the scripts that build and test.
# shellcheck shell=bash

# Usage: with_progress DESCRIPTION COMMAND...
# Runs the command, and prints the elapsed time every 30 seconds. Compilers can be silent for minutes.
with_progress() {
    local pipe status=0
    # The reporter ends when the pipe is closed, so it cannot outlive this script even if the script is killed.
    exec {pipe}> >(report_progress "$1" >&2)
    "${@:2}" {pipe}>&- || status=$?
    exec {pipe}>&-
    return "$status"
}

report_progress() {
    local started=$SECONDS status
    while true; do
        status=0
        read -rt 30 || status=$?
        [ "$status" -gt 128 ] || return 0 # higher statuses mean that `read` timed out
        printf '%s: %d min %02d s so far\n' "$1" $(((SECONDS - started) / 60)) $(((SECONDS - started) % 60))
    done
}
