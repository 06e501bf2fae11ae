#!/usr/bin/env bash
# Builds the broker and the inspector of the last release from git, and prints their directory. If CORELOG_OLD_BIN
# is set, it prints that instead.
set -euo pipefail
cd "$(dirname "$0")/.."
release=3dbff9ce # 0.1.6
releases=$PWD/target/rollback
bin=${CORELOG_OLD_BIN:-$releases/$release/bin}

if [ -z "${CORELOG_OLD_BIN:-}" ] && [ ! -d "$bin" ]; then
  source=$releases/$release/source
  mkdir -p "$source" "$bin.new"
  # The releases share their compiled dependencies. Cargo cannot tell their own crates apart, so it must find the
  # sources newer than the last build.
  git archive "$release" | tar x --touch -C "$source"
  cargo build --locked --manifest-path "$source/Cargo.toml" --target-dir "$releases/build" \
    -p corelog-broker -p corelog-dump
  cp "$releases"/build/debug/corelog-{broker,dump} "$bin.new"
  mv "$bin.new" "$bin"
fi
echo "$bin"
