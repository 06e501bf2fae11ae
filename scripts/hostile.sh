#!/bin/sh
# Runs an engine for MINUTES on a disk that injects faults at random times. Seeds start at SEED, by default
# derived from the current time. Needs root and /dev/fuse. Stops at the first violated guarantee, prints the
# command that injects the same faults again, and leaves the files in target/hostile.
set -eu
cd "$(dirname "$0")/.."
if [ $# -lt 1 ] || [ $# -gt 2 ]; then
    echo "usage: $0 MINUTES [SEED]" >&2
    exit 2
fi
seed=${2:-$(($(date +%s) * 1000))}
mkdir -p target/hostile
echo "seeds from $seed on, for $1 minutes"
exec cargo run --release --locked -q -p corelog-crash --bin corelog-hostile -- \
    --dir target/hostile --minutes "$1" --seed "$seed"
