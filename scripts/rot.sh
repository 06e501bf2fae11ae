#!/bin/sh
# Damages data directories that the engine wrote, one fault at a time, and checks the engine's guarantees.
# Runs random cases for MINUTES, with a new seed each time unless SEED is given. "every" runs all cases
# instead (tens of thousands, which take hours). Stops at the first violated guarantee, prints the case that
# replays it, and leaves the data in target/rot.
#
# "matrix" runs the damage matrix of a tiered broker instead (crates/broker/tests/system/matrix). CASES is "all"
# (the default), "singles", "pairs", a sample size, a case's name, or one target or damage, such as "users" or
# "emptied". CORELOG_BIN names a directory with the programs to test; by default they are built with the release profile.
set -eu
cd "$(dirname "$0")/.."
if [ "${1:-}" = matrix ] && [ $# -le 3 ]; then
    [ -n "${CORELOG_BIN:-}" ] || cargo build --release --locked --workspace --bins
    export CORELOG_BIN="${CORELOG_BIN:-$PWD/target/release}"
    export CORELOG_MATRIX="${2:-all}" CORELOG_MATRIX_SEED="${3:-$(date +%s)}"
    export CORELOG_MATRIX_JOBS="${CORELOG_MATRIX_JOBS:-32}"
    exec cargo test --workspace --locked --test system matrix:: -- --nocapture
fi
if [ $# -lt 1 ] || [ $# -gt 2 ]; then
    echo "usage: $0 MINUTES|every [SEED]" >&2
    echo "       $0 matrix [CASES [SEED]]" >&2
    exit 2
fi
case $1 in
    every) howlong="--every" ;;
    *) howlong="--minutes $1" ;;
esac
seed=${2:-$(($(date +%s) * 1000))}
# Use the repository's file system, because O_DIRECT needs a real file system.
mkdir -p target/rot
echo "seed $seed: $howlong"
# shellcheck disable=SC2086 # an option and its value
exec cargo run --release --locked -q -p corelog-crash --bin corelog-rot -- \
    --dir target/rot --seed "$seed" $howlong
