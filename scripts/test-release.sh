#!/usr/bin/env bash
# What a release must pass in addition to .ci/run, which installs the prerequisites.
# Usage: scripts/test-release.sh [MINUTES OF SIMULATION]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/steps.sh
bin=$PWD/target/release

step "new seeds in every mode of the simulator"
run scripts/sim.sh "${1:-10}"

step "build the release profile"
# The simulator would enable its invariant checks in the programs.
run cargo build --release --locked --workspace --exclude corelog-sim \
  --bin corelog-broker --bin corelog-bench --bin corelog-dump --example replay

step "programs on real input"
run scripts/test-programs.sh "$bin"

step "real clients of the broker"
run env CORELOG_BROKER="$bin/corelog-broker" scripts/interop.sh --quiet

step "the commands of the manual"
run scripts/test-manual.sh "$bin"

step "rollback to the previous release"
run env CORELOG_BIN="$bin" scripts/test-rollback.sh

step "rolling upgrade of a cluster"
run env CORELOG_BIN="$bin" scripts/test-upgrade.sh

step "the cluster's fault campaign, and its planted bugs"
run env CORELOG_BROKER="$bin/corelog-broker" scripts/cluster-faults.sh --power-cuts 200
run env -u CORELOG_BROKER scripts/cluster-faults.sh --canary 20

step "the whole damage matrix"
run env CORELOG_BIN="$bin" scripts/rot.sh matrix

step "lock-free protocols"
run scripts/loom.sh

step "installation from packages and from git"
run scripts/test-install.sh

summary
