#!/usr/bin/env bash
# Compares Corelog with other embedded logs, on the same data and with the same durability guarantee. The
# logs take turns, each in its own process. Prints one Markdown table per durability class. Building the
# other logs needs the network.
#
#   scripts/peers.sh DIR [ARGUMENTS OF peers run..]
#
# DIR is an empty or absent directory on the disk to measure. If `perf` is installed, it counts system calls.
set -euo pipefail
if [[ $# -eq 0 || "$1" == -* ]]; then
    echo "usage: $0 DIR [ARGUMENTS OF peers run..]" >&2
    exit 2
fi
dir=$(realpath -m -- "$1")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TARGET_DIR=$PWD/target/peers
cargo build --locked --quiet --release --manifest-path benches/peers/Cargo.toml
exec "$CARGO_TARGET_DIR/release/corelog-peers" run --dir "$dir" "$@"
