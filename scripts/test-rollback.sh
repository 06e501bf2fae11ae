#!/usr/bin/env bash
# Checks that an earlier release serves, extends and restores a tiered node of this build, and that
# this build then continues. CORELOG_OLD_BIN and CORELOG_BIN are absolute paths of directories with the
# programs of each. By default 0.1.1 and 0.1.4 are built from git, and this one from the checkout.
set -euo pipefail
cd "$(dirname "$0")/.."

# Builds the inspector with the dependencies of the tests.
[ -n "${CORELOG_BIN:-}" ] || cargo test --workspace --locked --test dump --no-run
for previous in 8264dd9 a39515c7; do
  (
    . scripts/previous.sh
    cargo test --workspace --locked --test rollback
  )
  [ -z "${CORELOG_OLD_BIN:-}" ] || break
done
