#!/usr/bin/env bash
# Compares Corelog with other embedded logs, on the same data and with the same durability guarantee. The
# logs take turns, each in its own process. Prints one Markdown table per durability class. Building the
# other logs needs the network.
#
#   scripts/peers.sh DIR [ARGUMENTS OF peers run..]
#   scripts/peers.sh jobs DIR [ARGUMENTS OF peers jobs..]
#
# The second form measures whole jobs, and compares them with the system's SQLite. Its DIR must be absent.
# DIR is an empty or absent directory on the disk to measure. If `perf` is installed, it counts system calls.
set -euo pipefail
command=run
if [[ "${1:-}" == jobs ]]; then
    command="jobs"
    shift
fi
if [[ $# -eq 0 || "$1" == -* ]]; then
    echo "usage: $0 [jobs] DIR [ARGUMENTS OF peers run OR peers jobs..]" >&2
    exit 2
fi
dir=$(realpath -m -- "$1")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TARGET_DIR=$PWD/target/peers
cargo build --locked --quiet --release --manifest-path benches/peers/Cargo.toml
exec "$CARGO_TARGET_DIR/release/corelog-peers" "$command" --dir "$dir" "$@"
