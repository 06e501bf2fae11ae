#!/usr/bin/env bash
# Upgrades a cluster of the last release one node at a time under load, with rollbacks, and then raises
# the cluster's feature level. CORELOG_OLD_BIN and CORELOG_BIN are as for scripts/test-rollback.sh.
set -euo pipefail
cd "$(dirname "$0")/.."

[ -n "${CORELOG_BIN:-}" ] || cargo build --locked --target-dir target -p corelog-broker
export CORELOG_BROKER=${CORELOG_BIN:-$PWD/target/debug}/corelog-broker
old=$(scripts/previous.sh)
CORELOG_OLD_BIN=$old CORELOG_OLD_BROKER=$old/corelog-broker cargo test --locked --target-dir target/interop \
  --manifest-path crates/broker/interop/Cargo.toml --test upgrade -- --nocapture
