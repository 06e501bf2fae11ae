#!/bin/sh
# Runs the simulator for MINUTES on all CPUs, on seeds from SEED on (a new place each day unless
# given), and stops at the first seed that breaks the contract, with the command that replays it.
# A fifth of the time each goes to the replica scenario, the journal and tiering.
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
