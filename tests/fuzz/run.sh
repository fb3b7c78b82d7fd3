#!/usr/bin/env bash
# Builds and runs the coverage-guided fuzz targets. Exits with status 1 if any of them finds a failure.
set -euo pipefail

usage() {
    echo "usage: $0 [--seconds N] [--seed N] [TARGET...]" >&2
    echo "       $0 --input FILE TARGET" >&2
    exit 2
}

seconds=600 seed=0 input='' targets=() # with seed 0, libFuzzer picks a seed and prints it
while [ $# -gt 0 ]; do
    case $1 in
        --seconds) [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || usage; seconds=$2; shift ;;
        --seed) [[ ${2:-} =~ ^[0-9]+$ ]] || usage; seed=$2; shift ;;
        --input) [ $# -ge 2 ] || usage; input=$(realpath -e "$2"); shift ;;
        -*) usage ;;
        *) targets+=("$1") ;;
    esac
    shift
done
[ -z "$input" ] || [ ${#targets[@]} -eq 1 ] || usage

cd "$(dirname "$0")/../.."
for name in "${targets[@]}"; do
    grep -qxF "name = \"$name\"" tests/fuzz/Cargo.toml && continue
    echo "error: there is no fuzz target named $name; tests/fuzz/README.md lists them" >&2
    exit 2
done
# shellcheck source=/dev/null
source deploy/setup.sh
# shellcheck source=/dev/null
source tests/clients/cache.sh

version=0.13.2
tool_dir=${cache:?}/cargo-fuzz-$version
install_once "$tool_dir" cargo install cargo-fuzz --version "$version" --locked --debug --root .

# cargo-fuzz sets RUSTFLAGS, which overrides the flags in .cargo/config.toml. It also enables debug assertions, but
# Dohle has none, and those of the standard library only slow the fuzzer down.
export RUSTFLAGS='--cfg tokio_unstable -Cdebug-assertions=off -Coverflow-checks=on'
cp -u Cargo.lock tests/fuzz/Cargo.lock

# Dohle has no unsafe code, so it needs no sanitizer, and stable Rust is enough.
fuzz() {
    "$tool_dir/bin/cargo-fuzz" "$1" --fuzz-dir tests/fuzz --dev --sanitizer none "${@:2}"
}

limits=(-timeout=30 -rss_limit_mb=1024)
if [ -n "$input" ]; then
    fuzz run "${targets[0]}" "$input" -- "${limits[@]}"
    exit
fi

[ ${#targets[@]} -gt 0 ] || mapfile -t targets < <("$tool_dir/bin/cargo-fuzz" list --fuzz-dir tests/fuzz)
fuzz build
failures=()
for name in "${targets[@]}"; do
    corpus=tests/fuzz/corpus/$name artifact=tests/fuzz/artifacts/$name.input
    mkdir -p "$corpus"
    rm -f "$artifact"
    DOHLE_FUZZ_CORPUS=$corpus fuzz run "$name" "$corpus" -- "${limits[@]}" -max_total_time="$seconds" -seed="$seed" \
        -max_len=4096 -entropic_scale_per_exec_time=1 -print_funcs=0 -print_final_stats=1 \
        -exact_artifact_path="$artifact" || failures+=("$name")
done

for name in "${failures[@]}"; do
    artifact=tests/fuzz/artifacts/$name.input
    echo "error: fuzz target $name failed" >&2
    [ -e "$artifact" ] || continue
    echo "hint: to recreate the input on another machine, run: mkdir -p tests/fuzz/artifacts &&" \
        "echo $(gzip -n <"$artifact" | base64 -w0) | base64 -d | gunzip >$artifact" >&2
    echo "hint: to reproduce the failure, run: tests/fuzz/run.sh --input $artifact $name" >&2
done
[ ${#failures[@]} -eq 0 ]
