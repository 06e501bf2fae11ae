#!/usr/bin/env bash
# Runs the inspector, the benchmark and the example `replay` of one build on real input.
# Usage: scripts/test-programs.sh target/PROFILE
set -euo pipefail
bin=$(realpath "$1")
cd "$(dirname "$0")/.."
. scripts/steps.sh
scratch=$(mktemp -d "$PWD/target/programs.XXXXXX")
trap 'rm -rf "$scratch"' EXIT

segment=$(find crates/format/tests/vectors -name '*.log' | sort | head -n 1)
[ -s "$segment" ] || fail "no segment under crates/format/tests/vectors"

run "$bin/corelog-dump" verify --json "$segment"
# The same segment with the first frame's checksum zeroed must be refused, with exit code 1.
cp "$segment" "$scratch/00000000000000000000.log"
run dd if=/dev/zero of="$scratch/00000000000000000000.log" bs=1 seek=256 count=8 conv=notrunc status=none
code=0
run "$bin/corelog-dump" verify --json "$scratch/00000000000000000000.log" || code=$?
[ "$code" = 1 ] || fail "verify exited with $code instead of 1 for a damaged segment"

run "$bin/examples/replay" "$segment"

# A short run whose data is kept, so that the inspector can read what the engine wrote.
run "$bin/corelog-bench" run --total 256MiB --partitions 4 \
  --dir "$scratch/bench" --keep --json "$scratch/bench.json"
[ -s "$scratch/bench.json" ] || fail "the bench wrote no result"
run cat "$scratch/bench.json"
run ls "$scratch/bench"
run "$bin/corelog-dump" verify "$scratch"/bench/round-*
for round in "$scratch"/bench/round-*; do
  run "$bin/corelog-dump" show --reverse --limit 4 "$round"
  run "$bin/corelog-dump" offsets "$round"
  run "$bin/corelog-dump" diff "$round" "$round"
done
