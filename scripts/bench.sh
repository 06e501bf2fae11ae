#!/usr/bin/env bash
# Runs the micro-benchmarks and prints their tables in Markdown. Then lists the rows that differ from this
# machine's baseline by more than the noise. Takes over an hour on a 3 GB/s disk, and needs an otherwise
# idle machine.
#
#   scripts/bench.sh [--save] [ROUNDS] [BENCH...]
#
# Each benchmark runs three times: on the default runtime, on glommio with the allocator that puts its
# buffers on 2 MiB pages, and on glommio with the system allocator.
# ROUNDS defaults to 15, and is capped at 7 for `partitions` and `journal`. `journal` runs only if it is named.
# --save keeps the results as the baseline, in .bench-baseline/, which git ignores.
# Exit status: 0 if no row is worse, 1 if a row is worse or missing, 2 for wrong usage, 3 if a row is too noisy to tell.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly baseline=.bench-baseline
save=
if [[ "${1:-}" == --save ]]; then
    save=1
    shift
fi
rounds="${1:-15}"
if ! [[ "$rounds" =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: $0 [--save] [ROUNDS] [BENCH...]" >&2
    exit 2
fi
shift || true
benches=("$@")
if [[ ${#benches[@]} -eq 0 ]]; then
    benches=(durable memory allocations partitions hop waits)
fi

# Build everything first, so that compilation does not disturb the measurements.
cargo bench --locked --quiet -p corelog-bench --no-run --bench micro
cargo build --locked --quiet --release -p corelog-bench
results=${CARGO_TARGET_DIR:-$PWD/target}/bench-results
rm -rf "$results"
mkdir -p "$results"
before=()
for bench in "${benches[@]}"; do
    # A round of these two takes minutes. `corelog-bench moved` needs at least seven rounds per side to compare.
    most=$rounds
    [[ $bench == partitions || $bench == journal ]] && most=$((rounds < 7 ? rounds : 7))
    for variant in "" glommio system; do
        flags=()
        [[ $variant == glommio ]] && flags=(--runtime glommio)
        [[ $variant == system ]] && flags=(--runtime glommio --system-alloc)
        name=$bench${variant:+-$variant}.json
        cargo bench --locked --quiet -p corelog-bench --bench micro -- "$bench" --rounds "$most" \
            --json "$results/$name" "${flags[@]}"
        [[ -s $baseline/$name ]] && before+=("$baseline/$name")
    done
done

status=0
if [[ ${#before[@]} -gt 0 ]]; then
    printf '\nWhat moved since the baseline:\n'
    "${CARGO_TARGET_DIR:-target}/release/corelog-bench" moved \
        "$(IFS=,; echo "${before[*]}")" "$results" || status=$?
elif [[ -z $save ]]; then
    echo "no baseline to compare with; run again with --save to keep one" >&2
fi
if [[ -n $save ]]; then
    mkdir -p "$baseline"
    cp "$results"/*.json "$baseline/"
fi
exit "$status"
