#!/usr/bin/env bash
# Kills, stalls and cuts off the nodes of a cluster while the released Rust SDK uses it. Fails if
# anything acknowledged is lost, or if the nodes differ after healing.
# Usage: scripts/cluster-faults.sh [--power-cuts] [--canary] [FAULTS [SEED]]; 500 faults take about
# 20 minutes. --power-cuts adds power cuts and full disks, and needs root. --canary runs a broker that
# acknowledges before a majority has the batch, and succeeds only if the campaign reports the loss.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-$PWD/target}
build=(--release)
built=$target/release/corelog-broker
if [[ " $* " == *" --canary "* ]]; then
  build=(--features corelog-cluster/canary)
  built=$target/debug/corelog-broker
  export CORELOG_CANARY=early-ack
fi
# CORELOG_BROKER may name a broker that is already built.
if [ -z "${CORELOG_BROKER:-}" ]; then
  CARGO_TARGET_DIR=$target cargo build --locked -p corelog-broker "${build[@]}"
fi
cargo build --quiet --locked --manifest-path crates/broker/interop/Cargo.toml \
  --target-dir "$target/interop" --bin faults
CORELOG_BROKER=${CORELOG_BROKER:-$built} exec "$target/interop/debug/faults" "$@"
