#!/usr/bin/env bash
# Builds the release broker and a benchmark of crates/broker/interop, and runs the benchmark.
# Usage: scripts/sdk-bench.sh PROGRAM [OPTIONS..]. load.sh and cluster-bench.sh call it.
set -euo pipefail
cd "$(dirname "$0")/.."

program=${1:?name a program}
shift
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
  --target-dir "$target/interop" --bin "$program" "${optimised[@]}"
CORELOG_BROKER=${CORELOG_BROKER:-$target/release/corelog-broker} exec "$target/interop/debug/$program" "$@"
