#!/usr/bin/env bash
# Checks that the previous release serves, extends and restores a tiered node of this build, and that
# this build then continues. CORELOG_OLD_BIN and CORELOG_BIN are absolute paths of directories with the
# programs of each. By default the previous release is built from git, and this one from the checkout.
set -euo pipefail
cd "$(dirname "$0")/.."
previous=8264dd9

if [ -z "${CORELOG_OLD_BIN:-}" ]; then
  source=$PWD/target/rollback/$previous
  mkdir -p "$source"
  git archive "$previous" | tar x -C "$source"
  cargo build --locked --manifest-path "$source/Cargo.toml" --target-dir "$source/target" \
    -p corelog-broker -p corelog-dump
  export CORELOG_OLD_BIN=$source/target/debug
fi
# Builds the inspector with the dependencies of the tests.
[ -n "${CORELOG_BIN:-}" ] || cargo test --workspace --locked --test dump --no-run
exec cargo test --workspace --locked --test rollback
