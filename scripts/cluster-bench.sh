#!/usr/bin/env bash
# Measures a cluster with the released Rust SDK: throughput against three independent durable brokers,
# device bytes per payload byte, and the time to fail over.
# Usage: scripts/cluster-bench.sh [OPTIONS..] (--help lists them). Needs the network the first time.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-$PWD/target}
# CORELOG_BROKER may name a broker that is already built.
if [ -z "${CORELOG_BROKER:-}" ]; then
  CARGO_TARGET_DIR=$target cargo build --release --locked -p corelog-broker
fi
# The same crates are optimised as in load.sh, so the two share their builds.
optimised=()
for crate in corelog-interop iggy iggy_common iggy_binary_protocol bytes tokio mio twox-hash \
  aws-lc-rs aws-lc-sys rustls tokio-rustls; do
  for setting in opt-level=3 debug-assertions=false overflow-checks=false; do
    optimised+=(--config "profile.dev.package.$crate.$setting")
  done
done
cargo build --locked --manifest-path crates/broker/interop/Cargo.toml \
  --target-dir "$target/interop" --bin cluster-bench "${optimised[@]}"
CORELOG_BROKER=${CORELOG_BROKER:-$target/release/corelog-broker} exec "$target/interop/debug/cluster-bench" "$@"
