# Runs test steps, repeats setup failures, and prints a summary. Sourced by deploy/test.sh.
#
# A test is repeated once, after everything else has finished, only if its output contains a line `setup failed: WHAT`
# with at most one panic and no crashed node. Every other failure is final. tests/it/harness.rs decides what is setup.
# shellcheck shell=bash

source deploy/progress.sh

failures=()       # logs of final failures
setup_failures=() # logs of failures to repeat
flaky=()
skipped=()
step_times=()

# Starts a run. The complete output of each step is kept in the given directory.
start_run() {
    log_dir=$1
    rm -rf "$log_dir"
    mkdir -p "$log_dir"
}

# Usage: run_step NAME COMMAND...
# Runs a command that succeeds or fails as a whole.
run_step() {
    run_logged "$@" || record_failure "$1" "$log_dir/$1.log" "${@:2}"
}

# Usage: skip_step NAME REASON
# Records that a step cannot run on this machine. With CI=true, that is a failure.
skip_step() {
    if [ "${CI:-}" = true ]; then
        echo "error: CI must run the step \"$1\", but $2" >&2
        exit 1
    fi
    skipped+=("skipped $1: $2")
}

# Usage: run_tests NAME TARGET [TEST_ARGS...]
# Runs Rust tests and records each failed test separately. TARGET is a selection such as `--lib` or `--test=it`.
run_tests() {
    local name=$1 target=$2 log=$log_dir/$1.log reported tests test
    run_logged "$name" cargo test "$target" -- "${@:3}" && return
    mapfile -t tests < <(sed -n 's/^---- \(.*\) stdout ----$/\1/p' "$log")
    reported=$(sed -n 's/^test result: FAILED\. [0-9]* passed; \([0-9]*\) failed.*/\1/p' "$log")
    if [ "$reported" != ${#tests[@]} ]; then
        # The test program did not finish normally, so the failure cannot be attributed to single tests.
        describe_failure "$name" "$log" cargo test "$target" -- "${@:3}"
        failures+=("$log")
        return
    fi
    for test in "${tests[@]}"; do
        test_output "$test" "$log" >"$log_dir/$test.log"
        record_failure "$test" "$log_dir/$test.log" cargo test "$target" -- --exact "$test"
    done
}

run_logged() {
    local name=$1 started=$SECONDS status=0
    echo "== $name"
    with_progress "Running $name" copy_output "$log_dir/$name.log" "${@:2}" || status=$?
    step_times+=("$name $((SECONDS - started)) s")
    mapfile -t -O ${#skipped[@]} skipped < <(grep -ao 'skipped [a-z0-9_]*::[a-z0-9_:]*: .*' "$log_dir/$name.log")
    return "$status"
}

# Usage: copy_output LOG COMMAND...
copy_output() {
    "${@:2}" 2>&1 </dev/null | tee "$1"
    return "${PIPESTATUS[0]}"
}

# Prints the output of one failed test.
test_output() {
    awk -v header="---- $1 stdout ----" '
        /^---- .* stdout ----$/ || /^failures:$/ { selected = ($0 == header); next }
        selected' "$2"
}

# Usage: describe_failure NAME LOG COMMAND...
describe_failure() {
    echo "$1" >"$2.name"
    printf '%s\n' "${@:3}" >"$2.command"
}

record_failure() {
    describe_failure "$@"
    if grep -aq '^ *setup failed: ' "$2" && [ "$(grep -ac ' panicked at ' "$2")" -le 1 ] &&
        ! grep -aq ' crashed: ' "$2"; then
        setup_failures+=("$2")
    else
        failures+=("$2")
    fi
}

repeat_setup_failures() {
    local log name command
    for log in "${setup_failures[@]}"; do
        name=$(<"$log.name")
        mapfile -t command <"$log.command"
        if run_logged "$name.rerun" "${command[@]}"; then
            flaky+=("FLAKY $name ($(grep -ao -m1 'setup failed: .*' "$log"); passed when rerun alone; see $log)")
        else
            describe_failure "$name" "$log_dir/$name.rerun.log" "${command[@]}"
            # Other failures matter more, so they are printed closer to the end.
            failures=("$log_dir/$name.rerun.log" "${failures[@]}")
        fi
    done
}

# Prints the last lines of each process log and the panic messages, or the end of the output if there is no panic.
excerpt() {
    if ! grep -aq '^ *thread .* panicked at ' "$1" || grep -aq '^sim: ' "$1"; then
        tail -n 40 "$1" | cut -c1-300
        return
    fi
    awk '
        { sub(/^ +/, "") }
        /^log of [^|]* \| / {
            name = substr($0, 1, index($0, " | "))
            if (!(name in count)) names[++processes] = name
            logs[name, ++count[name]] = substr($0, 1, 280)
            remaining = 0
            next
        }
        /^thread .* panicked at / { remaining = ++panics <= 2 ? 8 : 0 }
        /^(stack backtrace:|note: )/ { remaining = 0 }
        /^setup failed: |^[^|]* crashed: / && remaining <= 0 { remaining = 1 }
        remaining-- > 0 && NF { messages = messages substr($0, 1, 1000) "\n" }
        END {
            for (p = 1; p <= processes; p++) {
                last = count[names[p]]
                first = last - (processes > 12 ? 2 : int(24 / processes)) + 1
                for (i = first < 1 ? 1 : first; i <= last; i++) print logs[names[p], i]
            }
            printf "%s", messages
        }' "$1"
}

print_failure() {
    local log=$1 seed
    seed=$(grep -aoE '\b[A-Z_]+_SEED=[0-9]+' "$log" | tail -n 1 || true)
    echo "---- FAILED $(<"$log.name")"
    excerpt "$log"
    echo "seed:   ${seed:-none}"
    echo "rerun:  ${seed:+$seed }$(paste -sd' ' "$log.command")"
    echo "output: $log"
}

# Repeats the setup failures and prints the summary. Fails if any test or step has failed.
finish_run() {
    local log
    repeat_setup_failures
    printf '\n== Summary (%s)\n' "$(printf '%s\n' "${step_times[@]}" | paste -sd, | sed 's/,/, /g')"
    [ ${#skipped[@]} -eq 0 ] || printf '%s\n' "${skipped[@]}"
    for log in "${failures[@]}"; do print_failure "$log"; done
    [ ${#flaky[@]} -eq 0 ] || printf '%s\n' "${flaky[@]}"
    if [ ${#failures[@]} -eq 0 ]; then
        echo "PASSED in $SECONDS s"
        return
    fi
    echo "FAILED in $SECONDS s:"
    for log in "${failures[@]}"; do
        echo "  $(<"$log.name"): $(sed -n '/^ *thread .* panicked at /{n;p;q}' "$log" | cut -c1-200)"
    done
    return 1
}
