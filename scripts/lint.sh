#!/usr/bin/env bash
# Runs clippy and rustdoc on the workspace, clippy and rustfmt on the packages outside it, and shellcheck on the
# scripts. .ci/run lints crates/broker/interop while it builds it.
# Usage: scripts/lint.sh [--workspace-clippy], which runs only clippy on the workspace.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/steps.sh
# A separate target directory has its own build lock, so tests can run meanwhile. Identical profile settings let the
# packages share compiled dependencies.
export CARGO_TARGET_DIR=$PWD/target/lint
export CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_STRIP=debuginfo CARGO_PROFILE_DEV_LTO=off

workspace_clippy() {
  # --all-targets omits the targets with `test = false`.
  cargo clippy --quiet --locked --workspace --all-targets -- -D warnings &&
    cargo clippy --quiet --locked --workspace --test '*' -- -D warnings
}
if [ "${1:-}" = --workspace-clippy ]; then
  workspace_clippy
  exit
fi

step "the scripts"
check shellcheck --external-sources .ci/{run,unprivileged} scripts/*.sh scripts/qemu/*

step "the workspace"
check workspace_clippy
check env RUSTDOCFLAGS="-D warnings" cargo doc --quiet --locked --workspace --no-deps

step "the packages outside it"
check cargo fmt --manifest-path crates/broker/interop/Cargo.toml --check
# Nothing is linked, so libFuzzer need not be compiled.
export CUSTOM_LIBFUZZER_PATH=/nonexistent/libfuzzer.a
for package in benches/peers crates/broker/fuzz crates/format/fuzz; do
  check cargo fmt --manifest-path "$package/Cargo.toml" --check
  check cargo clippy --quiet --locked --manifest-path "$package/Cargo.toml" \
    --config 'profile.dev.package."*".opt-level=0' --all-targets -- -D warnings
done
summary
