#!/usr/bin/env bash
# Runs eight producers and eight consumers of the Rust SDK against corelog-broker. Fails if a message is
# lost or out of order, or if the broker's memory use or number of descriptors grows.
# Usage: scripts/soak.sh [MINUTES [BATCH]], by default 60 minutes. With BATCH, each producer sends batches
# of BATCH messages without pausing. Needs the network the first time.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-$PWD/target}
CARGO_TARGET_DIR=$target cargo build --release --locked -p corelog-broker
CARGO_TARGET_DIR=$target/interop cargo build --release --locked \
  --manifest-path crates/broker/interop/Cargo.toml --bin soak
CORELOG_BROKER=$target/release/corelog-broker exec "$target/interop/release/soak" "${1:-60}" ${2:+"$2"}
