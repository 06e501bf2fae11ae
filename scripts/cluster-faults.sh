#!/usr/bin/env bash
# Injects faults into a cluster while the released Rust SDK uses it; see crates/broker/interop/README.md. Fails if
# anything acknowledged is lost, if a healthy majority stops serving, or if the nodes diverge.
# Usage: scripts/cluster-faults.sh [OPTIONS] [FAULTS [SEED]]; --help lists the options.
#        scripts/cluster-faults.sh --canary [FAULTS [SEED]] succeeds only if each planted bug is caught.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-$PWD/target}
build=(--release -p corelog-broker)
built=$target/release/corelog-broker
if [[ " $* " == *" --canary"* ]]; then
  # Building the example selects the same features as the tests, so their compiled dependencies are reused.
  build=(--workspace --bin corelog-broker --example replay --features corelog-cluster/canary)
  built=$target/debug/corelog-broker
fi
# CORELOG_BROKER may name a broker that is already built.
if [ -z "${CORELOG_BROKER:-}" ]; then
  CARGO_TARGET_DIR=$target cargo build --locked "${build[@]}"
  # Use a copy, because another build may replace the program during the campaign.
  mkdir -p "$target/faults-bin"
  cp --remove-destination "$built" "$target/faults-bin/"
fi
cargo build --quiet --locked --manifest-path crates/broker/interop/Cargo.toml \
  --target-dir "$target/interop" --bin faults
export CORELOG_BROKER=${CORELOG_BROKER:-$target/faults-bin/corelog-broker}
[[ " $* " == *" --canary "* ]] || exec "$target/interop/debug/faults" "$@"
for bug in early-ack local-retention trusted-damage no-repair; do
  "$target/interop/debug/faults" "${@/%--canary/--canary=$bug}"
done
