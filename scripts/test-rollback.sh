#!/usr/bin/env bash
# Checks that the previous release serves, extends and restores a tiered node of this build, and that
# this build then continues. CORELOG_OLD_BIN and CORELOG_BIN are absolute paths of directories with the
# programs of each. By default the previous release is built from git, and this one from the checkout.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/previous.sh

# Builds the inspector with the dependencies of the tests.
[ -n "${CORELOG_BIN:-}" ] || cargo test --workspace --locked --test dump --no-run
exec cargo test --workspace --locked --test rollback
