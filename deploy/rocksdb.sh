#!/usr/bin/env bash
# Builds the RocksDB library in a few minutes, where Cargo would take about 15. Sourced by setup.sh.
#
# RocksDB consists of 342 C++ files that all parse the same headers. Combining them into one or a few translation units
# cuts the compile time to a tenth. The librocksdb-sys crate uses a prebuilt library if `ROCKSDB_LIB_DIR` is set. This
# script sets it in `target/native/cargo.toml`, which `.cargo/config.toml` includes, so every later `cargo` command in
# this checkout uses the library. If this script fails or is never run, the crate builds RocksDB itself.
#
# There are two variants, in subdirectories of `ROCKSDB_LIB_DIR`: `debug` compiles quickly, and `release` is optimised.
# build.rs selects the variant, and never links the debug variant into a release build.
#
# A library for another architecture, or for a `dist` build whose optimisation is switched off, has a directory of its
# own. Only the `build` function of the script that needed it uses it, so no later build can link it by accident.
set -euo pipefail

# Peak memory use plus a margin: for compiling RocksDB as one unit, for compiling a quarter of it, and for Cargo.
whole_mib=4600 quarter_mib=2600 cargo_mib=3600

# Sources of tools and database variants that Dohle does not use. If one is needed, the linker reports missing symbols.
rocksdb_unused='^tools/|transaction_test_util|db/repair|table/sst_file_(dumper|reader)|table/external_table'
rocksdb_unused+='|^utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|checkpoint|copy_engine|env_mirror)'
rocksdb_unused+='|^utilities/(persistent_cache|secondary_index|simulator_cache|sorted_run_builder)'
rocksdb_unused+='|^utilities/transactions/(lock|optimistic|pessimistic|transaction|write)'

# Prints the source directory of a package in Cargo.lock.
source_dir() {
    grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" <<<"$cargo_packages" |
        sed 's/^"manifest_path":"//; s/\/Cargo.toml"$//; 1q'
}

# Prints the flags that the crate itself would use for the architecture, except for the optimisation level.
#
# One flag is added. GCC 16 would otherwise guess the targets of virtual calls, and so refer to the unused sources.
rocksdb_flags() {
    local machine
    case "${cross_architecture:-$(uname -m)}" in
        x86_64) machine=-march=x86-64-v2 ;; # matches .cargo/config.toml
        aarch64) machine=-march=armv8-a+crc+crypto ;;
        *) return 1 ;;
    esac
    echo "-std=c++20 -fPIC -ffunction-sections -fdata-sections $machine -w -include cstdint -DNDEBUG=1 -DLZ4=1" \
        "-DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX" \
        "-DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT" \
        "-DROCKSDB_RANGESYNC_PRESENT -DXXH_NO_INLINE_HINTS -fno-devirtualize-speculatively"
}

# Writes part-0.cc, part-1.cc and so on. Each includes a consecutive range of RocksDB's sources of about equal size.
write_rocksdb_parts() {
    local crate=$1 directory=$2 parts=$3
    grep -Ev -e '^ *$' -e util/build_version.cc -e "$rocksdb_unused" "$crate/rocksdb_lib_sources.txt" |
        (cd "$crate/rocksdb" && xargs wc -c) | grep -v ' total$' |
        awk -v parts="$parts" -v directory="$directory" '
            { size[NR] = $1; name[NR] = $2; total += $1 }
            END {
                for (at = 1; at <= NR; at++) {
                    part = int((before + size[at] / 2) * parts / total)
                    before += size[at]
                    print "#include \"" name[at] "\"" > (directory "/part-" part ".cc")
                }
            }'
    cp "$crate/build_version.cc" "$directory/"
    # LZ4 must be in the same library, because GNU ld would not rescan Cargo's LZ4 library for RocksDB's symbols.
    printf '#include "%s"\n' lz4.c >"$directory/lz4.cc"
    printf '#include "%s"\n' lz4hc.c >"$directory/lz4hc.cc"
}

# Prints the available memory. In a container, /proc/meminfo describes the host, so the cgroup limit is checked too.
memory_mib() {
    local bytes
    bytes=$({
        echo $(($(awk '/^MemAvailable/ { print $2 }' /proc/meminfo) * 1024))
        grep -hs '^[0-9]' /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes || true
    } | sort -n | sed -n 1p)
    echo $((bytes / 1024 / 1024))
}

# Prints the number of parts to compile, the number of parallel jobs, and whether Cargo can run at the same time. Four
# parts take twice the total work of one, so they are only used with little memory or with many processors.
rocksdb_plan() {
    local mib=$1 processors=$2
    if [ "$processors" -ge 6 ] && [ "$mib" -ge $((4 * quarter_mib + cargo_mib)) ]; then
        echo 4 4 true
    elif [ "$mib" -ge $((whole_mib + cargo_mib)) ]; then
        echo 1 1 true
    elif [ "$mib" -ge "$whole_mib" ]; then
        echo 1 1 false
    else
        echo 4 1 false
    fi
}

rocksdb_compiler() {
    if [ -n "${cross_architecture:-}" ]; then echo "$cross_architecture-linux-gnu-g++"; else echo "${CXX:-g++}"; fi
}

# Makes the linker take the C++ runtime from the compiler's archive, which it finds in the directory $1 before it finds
# the shared library. A binary would otherwise not start on a system whose runtime is older than the compiler, such as
# Debian 12 with GCC 16. Some distributions package the archive separately; without it, the shared library is used.
link_cxx_runtime_statically() {
    local archive
    archive=$("$(rocksdb_compiler)" -print-file-name=libstdc++.a)
    if [ -f "$archive" ]; then ln -sf "$archive" "$1/"; fi
}

compile_rocksdb() {
    local crate=$1 lz4=$2 directory=$3 flags=$4 parts=$5 jobs=$6 niceness=$7 compiler
    local archiver=${cross_architecture:+$cross_architecture-linux-gnu-}ar
    compiler=$(rocksdb_compiler)
    rm -f "$directory"/*.{cc,o,part} # left by an interrupted build
    write_rocksdb_parts "$crate" "$directory" "$parts"
    echo "Compiling RocksDB with ${flags##* } (parts: $parts, jobs: $jobs). This takes minutes, but only once."
    flags+=" -I$crate/rocksdb -I$crate/rocksdb/include -I$crate -I$lz4/liblz4/lib"
    flags+=" -pipe --param ggc-min-heapsize=1200000" # in KiB; gcc skips garbage collection below this heap size
    # shellcheck disable=SC2016 # the inner shell expands them
    (cd "$directory" && printf '%s\n' *.cc |
        CXX=$compiler flags=$flags with_progress "Compiling RocksDB" nice -n "$niceness" xargs -P "$jobs" -I{} \
            sh -c '"$CXX" $flags -c {} -o {}.o && echo "RocksDB: {} is done"') ||
        return 1
    (cd "$directory" && "$archiver" crs librocksdb.part ./*.o && rm ./*.o ./*.cc && mv librocksdb.part librocksdb.a)
}

# Prints the Cargo settings that locate the library and skip the build of LZ4.
cargo_settings() {
    printf '[env]\nROCKSDB_LIB_DIR = "%s"\n\n[target.%s.lz4]\n' "$1" "${cargo_target:-$(rustc --print host-tuple)}"
}

build_rocksdb() {
    [ "$(uname -s)" = Linux ] && [ -z "${ROCKSDB_LIB_DIR:-}" ] || return 0
    local cargo_packages crate lz4 flags inputs target root variant niceness parts jobs run_cargo_concurrently
    local for_checkout=true
    flags=$(rocksdb_flags) || return 0
    cargo_packages=$(cargo metadata --format-version 1 --locked)
    crate=$(source_dir librocksdb-sys) lz4=$(source_dir lz4-sys)
    target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
    # The library must match the C++ runtime, so each version of the compiler builds its own.
    inputs="$flags $rocksdb_unused $("$(rocksdb_compiler)" -dumpversion)" || return 0
    root=$target/rocksdb/$(basename "$crate")-$(cksum <<<"$inputs" | cut -d' ' -f1)
    [ -z "${cross_architecture:-}" ] || for_checkout=false
    # Cargo compiles the dependencies on all processors, and then Dohle mostly on one. A lower priority moves RocksDB's
    # work into that second phase. The optimised variant takes too long to fit into it, so it must get further before.
    if [ "${cargo_profile:-dev}" = dev ] && [ ! -e "$root/release/librocksdb.a" ]; then
        variant=$root/debug flags+=" -Og" niceness=4
    elif [ "${cargo_profile:-dev}" = dist ] && [ "${CARGO_PROFILE_DIST_OPT_LEVEL:-}" = 0 ]; then
        root=$target/rocksdb-unoptimised/${root##*/}
        variant=$root flags+=" -Og" niceness=1 for_checkout=false
    else
        variant=$root/release flags+=" -O2" niceness=1
        local whole_mib=6000 quarter_mib=3400 # the optimiser needs more memory
    fi
    mkdir -p target/native "$root"
    # Two builds at the same time would delete each other's files.
    exec 8>"$variant.lock"
    flock -n 8 || { echo "Waiting for another build of RocksDB to finish." && flock 8; }
    mkdir -p "$variant"
    cargo_settings "$root" >"$root/cargo.toml"
    link_cxx_runtime_statically "$root"
    if [ ! -e "$variant/librocksdb.a" ]; then
        if $for_checkout; then rm -f target/native/cargo.toml; fi
        read -r parts jobs run_cargo_concurrently <<<"$(rocksdb_plan "$(memory_mib)" "$(nproc)")"
        # Only the linker needs the library, so Cargo can compile the Rust code at the same time.
        if $run_cargo_concurrently; then build --lib --config "$root/cargo.toml" & fi
        compile_rocksdb "$crate" "$lz4" "$variant" "$flags" "$parts" "$jobs" "$niceness" || rm -rf "$variant"
        wait
    fi
    if ! $for_checkout; then
        # Cargo would otherwise fall back on the library that target/native/cargo.toml names.
        [ -e "$variant/librocksdb.a" ] || { echo "error: failed to compile RocksDB" >&2 && exit 1; }
        cargo_options+=(--config "$root/cargo.toml")
    elif [ -e "$variant/librocksdb.a" ]; then
        cp "$root/cargo.toml" target/native/
    else
        echo "warning: failed to compile RocksDB; Cargo will build it instead, which takes much longer" >&2
    fi
    exec 8>&-
}
