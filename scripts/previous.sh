#!/usr/bin/env bash
# Builds the broker and the inspector of an earlier release from git, and prints their directory. If CORELOG_OLD_BIN
# is set, it prints that instead.
# Usage: scripts/previous.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
releases=$PWD/target/rollback
bin=${CORELOG_OLD_BIN:-$releases/${1:?usage: $0 COMMIT}/bin}

if [ -z "${CORELOG_OLD_BIN:-}" ] && [ ! -d "$bin" ]; then
  source=$releases/$1/source
  mkdir -p "$source" "$bin.new"
  # The releases share their compiled dependencies. Cargo cannot tell their own crates apart, so it must find the
  # sources newer than the last build.
  git archive "$1" | tar x --touch -C "$source"
  cargo build --locked --manifest-path "$source/Cargo.toml" --target-dir "$releases/build" \
    -p corelog-broker -p corelog-dump
  cp "$releases"/build/debug/corelog-{broker,dump} "$bin.new"
  mv "$bin.new" "$bin"
fi
echo "$bin"
