#!/usr/bin/env bash
# Checks that an earlier release can serve, extend and restore a tiered node that this build wrote, and that
# this build can then continue. CORELOG_OLD_BIN and CORELOG_BIN are absolute paths of the directories with
# the old and the new programs. By default, 0.1.1 and 0.1.4 to 0.1.6 are built from git, and the new programs from
# the checkout.
set -euo pipefail
cd "$(dirname "$0")/.."

# Builds the inspector with the dependencies of the tests.
[ -n "${CORELOG_BIN:-}" ] || cargo test --workspace --locked --test dump --no-run
for previous in 8264dd9 a39515c7 c5db070c 3dbff9ce; do
  old=$(scripts/previous.sh "$previous")
  CORELOG_OLD_BIN=$old cargo test --workspace --locked --test rollback
  [ -z "${CORELOG_OLD_BIN:-}" ] || break
done
