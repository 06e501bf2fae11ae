#!/usr/bin/env bash
# The checks that a release must pass in addition to .ci/run, which installs all prerequisites except those below.
# It skips the steps that have passed on this commit, unless the tree has changes or target/release-steps is removed.
# Usage: scripts/test-release.sh [SEEDS PER MODE OF THE SIMULATOR], by default 50000
# With CORELOG_STEPS, a regular expression, it runs only the steps whose titles match. All steps take hours, so
# several such runs can share them. A last run without the variable then shows that none is missing.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/steps.sh
for tool in qemu-system-x86_64 cpio xz debootstrap dmsetup dpkg-scanpackages iptables; do
  command -v $tool >/dev/null || fail "please install: qemu-system-x86 cpio xz-utils debootstrap dmsetup dpkg-dev iptables"
done
bin=$PWD/target/release
passed=target/release-steps/$(git rev-parse HEAD)
[ -z "$(git status --porcelain)" ] || passed=/dev/null
mkdir -p target/release-steps

once() {
  if ! [[ $current =~ ${CORELOG_STEPS:-.} ]]; then
    printf 'NOT SELECTED: %s\n' "$*"
  elif grep -qsxF -- "$*" "$passed"; then
    printf 'passed before: %s\n' "$*"
  else
    run "$@"
    printf '%s\n' "$*" >>"$passed"
  fi
}

step "new seeds in every mode of the simulator"
once scripts/sim.sh --count "${1:-50000}"

step "the README's test command, with full campaigns"
once env CORELOG_TEST_FULL=1 cargo test --workspace --locked --no-fail-fast
once env CORELOG_TEST_FULL=1 scripts/test-system.sh --profile full

step "build the release profile"
# Never skipped: the programs may have been replaced since.
# The simulator is excluded, because it would enable its invariant checks in the programs.
run cargo build --release --locked --workspace --exclude corelog-sim \
  --bin corelog-broker --bin corelog-bench --bin corelog-dump --example replay

step "programs on real input"
once scripts/test-programs.sh "$bin"

step "real clients of the broker"
once env CORELOG_BROKER="$bin/corelog-broker" scripts/interop.sh --quiet

step "power cuts on Debian's kernels"
once scripts/test-kernels.sh "$bin"

step "the commands of the manual"
once scripts/test-manual.sh "$bin"

step "compatibility with the last release's manual"
once scripts/test-compatibility.sh "$bin"

step "the Dockerfile and the compose files"
once scripts/test-containers.sh "$bin"

step "rollback to the previous release"
once env CORELOG_BIN="$bin" scripts/test-rollback.sh

step "rolling upgrade of a cluster"
once env CORELOG_BIN="$bin" scripts/test-upgrade.sh

step "the cluster's fault campaign, and its planted bugs"
once env CORELOG_BROKER="$bin/corelog-broker" scripts/cluster-faults.sh --power-cuts 200
once env -u CORELOG_BROKER scripts/cluster-faults.sh --canary 20

step "the whole damage matrix"
once env CORELOG_BIN="$bin" scripts/rot.sh matrix

step "lock-free protocols"
once scripts/loom.sh

step "installation from packages and from git"
once scripts/test-install.sh

summary
