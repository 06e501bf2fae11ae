#!/usr/bin/env bash
# The checks to run before a commit: formatting, clippy, the project's own rules (crates/tidy) and the default tier's
# tests of the crates named. Needs no root.
# Usage: scripts/check.sh [CRATE..], such as `scripts/check.sh storage engine`. A crate is named by its
# directory or its package. Without a name, only tidy's tests run.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/steps.sh

packages=()
for name in "$@"; do
  directory=${name%/}
  directory=${directory#crates/}
  case $directory in
    -h | --help) exec sed -n '2,/^[^#]/s/^# //p' scripts/check.sh ;;
    corelog) directory=crates/engine ;;
    bench | benches | corelog-bench) directory=benches ;;
    *) directory=crates/${directory#corelog-} ;;
  esac
  [ -f "$directory/Cargo.toml" ] ||
    fail "there is no crate ${name@Q}; choose from: $(dirname crates/*/Cargo.toml | cut -d/ -f2 | xargs) bench"
  packages+=("--package=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q}' "$directory/Cargo.toml")")
done

step "formatting (fix with: cargo fmt --all)"
check cargo fmt --all --check

step "clippy"
check scripts/lint.sh --workspace-clippy

step "tidy"
check cargo test --quiet --locked --package corelog-tidy

if ((${#packages[@]})); then
  step "tests"
  check cargo test --quiet --locked --no-fail-fast "${packages[@]}"
fi
summary
