#!/usr/bin/env bash
# Runs the fuzz targets of crates/format and crates/broker for SECONDS each, 60 by default, and prints their
# execution counts. Needs a C++ compiler.
#
#   scripts/fuzz.sh [SECONDS] [TARGET...]
#
# FUZZ_JOBS         targets to run at a time [1]
# FUZZ_SANITIZER    address, or none [address]
# FUZZ_CARGO_FLAGS  more flags for cargo build, such as --config profile.release.opt-level=1
#
# Logs and failing inputs go to crates/*/fuzz/artifacts/. Exit status: 1 for a finding, 2 for wrong usage.
set -euo pipefail

seconds="${1:-60}"
if ! [[ "$seconds" =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: $0 [SECONDS] [TARGET...]" >&2
    exit 2
fi
shift || true

cd "$(dirname "${BASH_SOURCE[0]}")/.."
builds=$(realpath -m "${CARGO_TARGET_DIR:-target}/fuzz")
cd crates/format

# The selected targets' source files, each of the form PACKAGE/fuzz_targets/TARGET.rs.
sources=()
for target in "${@:-*}"; do
    matches=$(compgen -G "../*/fuzz/fuzz_targets/$target.rs") ||
        { echo "no such target: $target" >&2; exit 2; }
    mapfile -t -O "${#sources[@]}" sources <<<"$matches"
done

# Use a tmpfs if possible, because a restore syncs its whole file system.
scratch=$(mktemp -d -p /dev/shm 2>/dev/null || mktemp -d)
trap 'rm -rf "$scratch"' EXIT

unhex() {
    # shellcheck disable=SC2001 # bash before 5.2 cannot refer to the match in a replacement
    printf '%b' "$(sed 's/../\\x&/g' <<<"$1")"
}

# Seeds a corpus from the test vectors. Unseeded, the fuzzer would take long to build a block of a thousand options.
seed() { # TARGET TYPE
    local corpus="fuzz/corpus/$1" line=0 row hex
    mkdir -p "$corpus"
    while IFS= read -r row; do
        line=$((line + 1))
        [[ "$row" == *"\"type\": \"$2\""* ]] || continue
        hex="${row#*\"hex\": \"}"
        hex="${hex%%\"*}"
        unhex "$hex" >"$corpus/vector-$line"
    done <tests/vectors/wire.jsonl
}
seed headers user_headers
seed options options_block
seed batch batch

# Seeds the broker's targets from recorded requests. `frames` gets each whole frame. `requests` gets the
# operation, the code and the body's length, followed by the body.
seed_broker() {
    local line=0 row hex frames=../broker/fuzz/corpus/frames requests=../broker/fuzz/corpus/requests
    mkdir -p "$frames" "$requests"
    while IFS= read -r row; do
        line=$((line + 1))
        hex="${row#*\"request\": \"}"
        hex="${hex%%\"*}"
        # Skip large sends: the length of a body must fit into two bytes.
        ((${#hex} <= 8192)) || continue
        unhex "$hex" >"$frames/recorded-$line"
        local body="${hex:512}" len
        len="$(printf '%04x' $((${#body} / 2)))"
        local head="${hex:352:2}${hex:392:4}${len:2:2}${len:0:2}"
        unhex "$head$body" >"$requests/recorded-$line"
    done <../broker/tests/vectors/exchanges.jsonl
    # The recording has no users, so add seeds that create a user with stream and topic permissions, and a token.
    local grants='\1\040\0\0\0\1\1\1\1\1\1\1\1\1\1\1\0\0\0\0\1\1\1\1\1\1\1\0\0\0\0\1\1\1\1\0\0'
    printf '%b' '\3bob\3abc\1' "$grants" >"$frames/user"
    printf '%b' '\0215\0\0\056\0\3bob\3abc\1' "$grants" '\0222\0\0\012\0\1t\0\0\0\0\0\0\0\0' >"$requests/user"
    cp ../broker/tests/fixtures/users-1 "$frames/users-file"
}
seed_broker

# Seeds `peer` with the recorded encoding of every message between nodes.
seed_peer() {
    local corpus=../broker/fuzz/corpus/peer kind number hex
    mkdir -p "$corpus"
    while read -r kind number hex; do
        unhex "$hex" >"$corpus/$kind-$number"
    done <../cluster/src/store/tests/bytes.txt
}
seed_peer

# Seeds `bucket` and `restore` with the objects, keys and local records of a bucket that a release wrote.
seed_bucket() {
    local files=fuzz/corpus/bucket buckets=../broker/fuzz/corpus/restore count=0 file
    mkdir -p "$files" "$buckets"
    tar -xzf ../tier/tests/fixtures/format-4-restored.tar.gz -C "$scratch"
    for file in "$scratch"/closed-bucket/{catalog,*/*} "$scratch"/closed/*tier*; do
        count=$((count + 1))
        cp "$file" "$files/object-$count"
        printf '%s' "${file#"$scratch"/*/}" >"$files/key-$count"
    done
    cat "$scratch"/closed-bucket/{catalog,*/manifest} >"$buckets/recorded"
}
seed_bucket

# Coverage instrumentation for libFuzzer. With --target, build scripts are not instrumented.
flags=(--cfg fuzzing -Cdebug-assertions -Cpasses=sancov-module
    -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares})
if [[ ${FUZZ_SANITIZER:=address} != none ]]; then
    # The flag is unstable, but stable toolchains ship the sanitizers.
    export RUSTC_BOOTSTRAP=1
    flags+=("-Zsanitizer=$FUZZ_SANITIZER")
fi
host=$(rustc --print host-tuple)
read -ra cargo_flags <<<"${FUZZ_CARGO_FLAGS:-}"
for package in $(printf '%s\n' "${sources[@]%/fuzz_targets/*}" | sort -u); do
    # ThinLTO can discard sections that the coverage tables refer to.
    RUSTFLAGS="${flags[*]}" CARGO_PROFILE_RELEASE_LTO=off cargo build --release --bins \
        --manifest-path "$package/Cargo.toml" --target "$host" --target-dir "$builds" "${cargo_flags[@]}"
done

run() { # SOURCE
    local package target
    package=$(realpath "${1%/fuzz_targets/*}")
    target=$(basename "$1" .rs)
    local program=$builds/$host/release/$target artifacts=$package/artifacts/$target
    mkdir -p "$artifacts" "$package/corpus/$target"
    if TMPDIR=$scratch "$program" -max_total_time="$seconds" -timeout=60 -print_final_stats=1 \
        -artifact_prefix="$artifacts/" "$package/corpus/$target" &>"$artifacts/log"; then
        echo "== $target: $(awk '/number_of_executed_units/ { print $2 }' "$artifacts/log") executions"
    else
        tail -n 30 "$artifacts/log"
        echo "== $target FAILED: see $artifacts/log; to replay, pass the input file to $program"
        return 1
    fi
}
export -f run
export builds host scratch seconds
# shellcheck disable=SC2016 # the child shell expands $1
printf '%s\n' "${sources[@]}" | xargs -P "${FUZZ_JOBS:-1}" -n 1 bash -c 'run "$1"' run || exit 1
echo "== nothing found in ${#sources[@]} targets"
