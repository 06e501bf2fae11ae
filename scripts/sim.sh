#!/bin/sh
# Runs the simulator for MINUTES on all CPUs. Seeds start at SEED, by default derived from the current time.
# Stops at the first seed that violates the contract, and prints the command that replays it. The replica,
# journal and tiering scenarios each get a fifth of the time.
# CORELOG_SIM names a simulator that is already built.
set -eu
if [ $# -lt 1 ] || [ $# -gt 2 ]; then
    echo "usage: $0 MINUTES [SEED]" >&2
    exit 2
fi
seed=${2:-$(($(date +%s) * 1000))}
echo "seeds from $seed on, for $1 minutes"
run() {
    if [ -n "${CORELOG_SIM:-}" ]; then
        "$CORELOG_SIM" --from "$seed" "$@"
    else
        (cd "$(dirname "$0")/.." && cargo run --release --locked -q -p corelog-sim -- --from "$seed" "$@")
    fi
}
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.4 }')"
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.2 }')" --replica
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.2 }')" --journal
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.2 }')" --tier
