#!/bin/sh
# Runs the simulator on all CPUs, for MINUTES or for COUNT seeds in each of its five modes. Of the minutes, the
# replica, journal and tiering modes each get a fifth, and the truncation mode a tenth.
# Seeds start at SEED. The default advances by a million per second, so that no run repeats the seeds of another.
# Stops at the first seed that violates the contract, and prints the command that replays it.
# CORELOG_SIM names a simulator that is already built.
set -eu
usage() {
    echo "usage: $0 {MINUTES | --count COUNT} [SEED]" >&2
    exit 2
}
unit=minutes
if [ "${1:-}" = --count ]; then
    unit=count
    shift
    case ${1:-} in '' | 0* | *[!0-9]*) usage ;; esac
fi
if [ $# -lt 1 ] || [ $# -gt 2 ]; then usage; fi
amount=$1
seed=${2:-$(($(date +%s) * 1000000))}

# run SHARE [MODE]
run() {
    if [ $unit = count ]; then
        limit=$amount
        echo "${2:-default} mode: seeds $seed to $((seed + limit - 1))"
    else
        limit=$(awk -v all="$amount" -v share="$1" 'BEGIN { print all * share }')
        echo "${2:-default} mode: seeds from $seed on, for $limit minutes"
    fi
    shift
    set -- --from "$seed" "--$unit" "$limit" "$@"
    if [ -n "${CORELOG_SIM:-}" ]; then
        "$CORELOG_SIM" "$@"
    else
        (cd "$(dirname "$0")/.." && cargo run --release --locked -q -p corelog-sim -- "$@")
    fi
}
run 0.3
run 0.2 --replica
run 0.2 --journal
run 0.2 --tier
run 0.1 --truncate
