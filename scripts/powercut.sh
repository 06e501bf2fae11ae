#!/bin/sh
# Simulates power cuts under an engine on ext4 and XFS for MINUTES. Seeds start at SEED, by default derived
# from the current time. Needs root. Stops at the first violated guarantee, prints the command that checks
# the same disk image again, and leaves the image in target/powercut. The replica and journal scenarios each
# get a quarter of the time.
set -eu
cd "$(dirname "$0")/.."
if [ $# -lt 1 ] || [ $# -gt 2 ]; then
    echo "usage: $0 MINUTES [SEED]" >&2
    exit 2
fi
seed=${2:-$(($(date +%s) * 1000))}
echo "seeds from $seed on, for $1 minutes"
run() {
    cargo run --release --locked -q -p corelog-crash --bin corelog-powercut -- \
        run --seed "$seed" "$@"
}
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.5 }')"
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.25 }')" --replica --cuts 48
run --minutes "$(awk -v all="$1" 'BEGIN { print all * 0.25 }')" --journal
