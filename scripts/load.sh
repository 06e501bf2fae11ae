#!/usr/bin/env bash
# Loads corelog-broker with the released Rust SDK, beside an echo and a no-op server.
# Usage: scripts/load.sh [OPTIONS OF load..] (--help lists them). Needs the network the first time.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-$PWD/target}
# CORELOG_BROKER may name a broker that is already built.
if [ -z "${CORELOG_BROKER:-}" ]; then
  CARGO_TARGET_DIR=$target cargo build --release --locked -p corelog-broker
fi
# Only the crates on the request path are optimised; hundreds of others are shared with the tests.
optimised=()
for crate in corelog-interop iggy iggy_common iggy_binary_protocol bytes tokio mio twox-hash \
  aws-lc-rs aws-lc-sys rustls tokio-rustls; do
  for setting in opt-level=3 debug-assertions=false overflow-checks=false; do
    optimised+=(--config "profile.dev.package.$crate.$setting")
  done
done
cargo build --locked --manifest-path crates/broker/interop/Cargo.toml \
  --target-dir "$target/interop" --bin load "${optimised[@]}"
# --storm needs a descriptor for each client.
ulimit -n "$(ulimit -Hn)"
CORELOG_BROKER=${CORELOG_BROKER:-$target/release/corelog-broker} exec "$target/interop/debug/load" "$@"
