#!/bin/sh
# Repeatedly kills a process while it appends: ROUNDS times, or for MINUTES with the suffix m ("30m"). Seeds
# start at SEED, by default derived from the current time. Stops at the first violated guarantee, prints the
# command that replays it, and leaves the data and the process's reports in target/kill.
set -eu
cd "$(dirname "$0")/.."
if [ $# -lt 1 ] || [ $# -gt 2 ]; then
    echo "usage: $0 ROUNDS|MINUTESm [SEED]" >&2
    exit 2
fi
case $1 in
    *m) howlong="--minutes ${1%m}" ;;
    *) howlong="--rounds $1" ;;
esac
seed=${2:-$(($(date +%s) * 1000))}
# Use the repository's file system, because O_DIRECT needs a real file system.
mkdir -p target/kill
echo "seeds from $seed on: $howlong"
# shellcheck disable=SC2086 # an option and its value
exec cargo run --release --locked -q -p corelog-crash --bin corelog-kill -- \
    --dir target/kill --copies --seed "$seed" $howlong
