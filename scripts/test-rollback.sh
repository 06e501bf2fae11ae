#!/usr/bin/env bash
# Checks that the last release can serve, extend and restore a tiered node that this build wrote, and that
# this build can then continue. CORELOG_OLD_BIN and CORELOG_BIN are absolute paths of the directories with
# the old and the new programs. By default, the old programs are built from git, and the new ones from
# the checkout.
set -euo pipefail
cd "$(dirname "$0")/.."

# Builds the inspector with the dependencies of the tests.
[ -n "${CORELOG_BIN:-}" ] || cargo test --workspace --locked --test dump --no-run
old=$(scripts/previous.sh)
CORELOG_OLD_BIN=$old cargo test --workspace --locked --test rollback
