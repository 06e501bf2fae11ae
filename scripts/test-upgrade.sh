#!/usr/bin/env bash
# Upgrades a cluster of the previous release one node at a time under load, with one rollback, and then
# raises its level. CORELOG_OLD_BIN and CORELOG_BIN are as for scripts/test-rollback.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/previous.sh

[ -n "${CORELOG_BIN:-}" ] || cargo build --locked --target-dir target -p corelog-broker
export CORELOG_BROKER=${CORELOG_BIN:-$PWD/target/debug}/corelog-broker
export CORELOG_OLD_BROKER=$CORELOG_OLD_BIN/corelog-broker
exec cargo test --locked --manifest-path crates/broker/interop/Cargo.toml --target-dir target/interop \
  --test upgrade -- --nocapture
