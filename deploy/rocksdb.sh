#!/usr/bin/env bash
# Builds RocksDB's library instead of Cargo, in minutes instead of a quarter of an hour. Sourced by setup.sh.
#
# RocksDB is 342 C++ files that parse the same headers again and again. Compiled as one, or as a few, they take a tenth
# of the time. Its crate uses a finished library where `ROCKSDB_LIB_DIR` names one: `target/native/cargo.toml`, which
# `.cargo/config.toml` includes where it exists, does that for every later `cargo` in this checkout. Where none of this
# has run, or it fails, the crate builds RocksDB by itself: slower, with the same outcome.
#
# There are two variants, in subdirectories of `ROCKSDB_LIB_DIR`: `debug` compiles quickly, and `release` is optimised.
# build.rs selects the variant, and never links the debug variant into a release build.
set -euo pipefail

# The most memory that was taken, with some room: for all of RocksDB at once, for a quarter of it, and by Cargo.
whole_mib=4600 quarter_mib=2600 cargo_mib=3600

# Tools and other kinds of databases, which the linker would throw away. Should one be needed, it names what it misses.
rocksdb_unused='^tools/|transaction_test_util|db/repair|table/sst_file_(dumper|reader)|table/external_table'
rocksdb_unused+='|^utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|checkpoint|copy_engine|env_mirror)'
rocksdb_unused+='|^utilities/(persistent_cache|secondary_index|simulator_cache|sorted_run_builder)'
rocksdb_unused+='|^utilities/transactions/(lock|optimistic|pessimistic|transaction|write)'

# Says where Cargo keeps the sources of a package that Cargo.lock names.
sources_of() {
    grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" <<<"$cargo_packages" |
        sed 's/^"manifest_path":"//; s/\/Cargo.toml"$//; 1q'
}

# Prints the flags that the crate itself would use on this machine, except for the optimisation level.
rocksdb_flags() {
    local machine
    case "$(uname -m)" in
        x86_64) machine=-march=x86-64-v2 ;; # as .cargo/config.toml has it
        aarch64) machine=-march=armv8-a+crc+crypto ;;
        *) return 1 ;;
    esac
    echo "-std=c++20 -fPIC -ffunction-sections -fdata-sections $machine -w -include cstdint -DNDEBUG=1 -DLZ4=1" \
        "-DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX" \
        "-DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT" \
        "-DROCKSDB_RANGESYNC_PRESENT -DXXH_NO_INLINE_HINTS"
}

# Writes part-0.cc and so on, each of which includes its share of RocksDB's sources: by size, in their order.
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
    # LZ4 belongs in the same library: GNU's linker would not go back to Cargo's for what RocksDB needs of it.
    printf '#include "%s"\n' lz4.c >"$directory/lz4.cc"
    printf '#include "%s"\n' lz4hc.c >"$directory/lz4hc.cc"
}

# How much memory there is. A container sees the machine's, and its own limit in one of two files.
memory_mib() {
    local bytes
    bytes=$({
        echo $(($(awk '/^MemAvailable/ { print $2 }' /proc/meminfo) * 1024))
        grep -hs '^[0-9]' /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes || true
    } | sort -n | sed -n 1p)
    echo $((bytes / 1024 / 1024))
}

# Says in how many parts RocksDB is compiled, how many at a time, and whether there is memory for Cargo beside them.
# Quarters are twice the work of the whole: they are for machines with little memory, or with processors to spare.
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

compile_rocksdb() {
    local crate=$1 lz4=$2 directory=$3 flags=$4 parts=$5 jobs=$6
    rm -f "$directory"/*.{cc,o,part} # left by an interrupted build
    write_rocksdb_parts "$crate" "$directory" "$parts"
    echo "Compiling RocksDB (${directory##*/} variant; parts: $parts, jobs: $jobs). This takes minutes, but only once."
    flags+=" -I$crate/rocksdb -I$crate/rocksdb/include -I$crate -I$lz4/liblz4/lib"
    flags+=" -pipe --param ggc-min-heapsize=1200000" # in KiB: below that, gcc does not stop to collect its garbage
    # Cargo ends with our own crate, on one processor: with this much of a lead, both are done at about the same time.
    # shellcheck disable=SC2016 # the inner shell expands them
    (cd "$directory" && printf '%s\n' *.cc |
        flags=$flags nice -n 1 xargs -P "$jobs" -I{} \
            sh -c '"${CXX:-g++}" $flags -c {} -o {}.o && echo "RocksDB: {} is done"') ||
        return 1
    (cd "$directory" && ar crs librocksdb.part ./*.o && rm ./*.o ./*.cc && mv librocksdb.part librocksdb.a)
}

# Tells Cargo where the library is, and that LZ4 needs no building.
cargo_settings() {
    printf '[env]\nROCKSDB_LIB_DIR = "%s"\n\n[target.%s.lz4]\n' "$1" "$(rustc --print host-tuple)"
}

build_rocksdb() {
    [ "$(uname -s)" = Linux ] && [ -z "${ROCKSDB_LIB_DIR:-}" ] || return 0
    local cargo_packages crate lz4 flags target root variant parts jobs run_cargo_concurrently
    flags=$(rocksdb_flags) || return 0
    cargo_packages=$(cargo metadata --format-version 1 --locked)
    crate=$(sources_of librocksdb-sys) lz4=$(sources_of lz4-sys)
    target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
    root=$target/rocksdb/$(basename "$crate")-$(echo "$flags $rocksdb_unused" | cksum | cut -d' ' -f1)
    if [ "${cargo_profile:-dev}" = dev ] && [ ! -e "$root/release/librocksdb.a" ]; then
        variant=$root/debug flags+=" -Og"
    else
        variant=$root/release flags+=" -O2"
        local whole_mib=6000 quarter_mib=3400 # the optimiser needs more memory
    fi
    mkdir -p target/native "$root"
    # Two builds at the same time would delete each other's files.
    exec 8>"$variant.lock"
    flock -n 8 || { echo "Waiting for another build of RocksDB to finish." && flock 8; }
    mkdir -p "$variant"
    cargo_settings "$root" >"$root/cargo.toml"
    if [ ! -e "$variant/librocksdb.a" ]; then
        rm -f target/native/cargo.toml
        read -r parts jobs run_cargo_concurrently <<<"$(rocksdb_plan "$(memory_mib)" "$(nproc)")"
        # Only the linker needs the library, so Cargo can compile the Rust code at the same time.
        if $run_cargo_concurrently; then build --lib --config "$root/cargo.toml" & fi
        compile_rocksdb "$crate" "$lz4" "$variant" "$flags" "$parts" "$jobs" || rm -rf "$variant"
        wait
    fi
    if [ -e "$variant/librocksdb.a" ]; then
        cp "$root/cargo.toml" target/native/
    else
        echo "warning: failed to compile RocksDB; Cargo will build it instead, which takes much longer" >&2
    fi
    exec 8>&-
}
