#!/usr/bin/env bash
# Checks that the Rust API of the covered crates is compatible with that of a release, as for a patch release.
# Usage: scripts/test-semver.sh [COMMIT], by default the last release. The first run installs cargo-semver-checks
# below target/semver. Needs jq and the git history.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/steps.sh
baseline=${1:-c5db070c}
work=$PWD/target/semver
# The crates that the README's promise covers.
crates=(corelog corelog-{format,io,runtime,storage,shard,tier,cluster,broker,dump,bench})

step "install cargo-semver-checks"
PATH=$work/bin:$PATH
version=0.51.0
[ "$(cargo semver-checks --version 2>/dev/null)" = "cargo-semver-checks $version" ] ||
  run cargo install --quiet --locked --force --root "$work" --target-dir "$work/build" \
    --config profile.release.{opt-level=1,lto=false,debug=false} "cargo-semver-checks@$version"

# describe SOURCE NAME: writes rustdoc's JSON for each crate to $work/NAME. Left to itself, the tool would ignore
# the lock file, and compile the dependencies again for each crate.
describe() {
  cargo clean --quiet --manifest-path "$1/Cargo.toml" --target-dir "$work/docs" "${crates[@]/#/--package=}"
  rm -rf "$work/docs/doc" "${work:?}/$2"
  RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Zunstable-options --output-format=json --document-private-items \
--document-hidden-items --cap-lints=allow" cargo doc --quiet --locked --lib --no-deps \
    --manifest-path "$1/Cargo.toml" --target-dir "$work/docs" "${crates[@]/#/--package=}" --features corelog/metrics
  mv "$work/docs/doc" "$work/$2"
}

# Prints the path of every public item of every public module. The tool does not see re-exports from other crates.
public_paths() {
  jq -r '.index as $items
    | def paths_in($prefix; $depth): select($depth < 8) | .inner.module.items[]?
      | $items[tostring] | select(.visibility == "public") | .inner.use as $use
      | (if $use then $items[$use.id | tostring] else . end) as $item
      | if $use.is_glob then (if $item then $item | paths_in($prefix; $depth + 1) else "\($prefix)::\($use.source)::*" end)
        else "\($prefix)::\($use.name // .name)" as $path | $path, ($item | paths_in($path; $depth + 1)) end;
    $items[.root | tostring] | paths_in(.name; 0)' "$1" | sort -u
}

# is_compatible OLD NEW: compares two JSON files.
is_compatible() {
  local removed
  removed=$(comm -23 <(public_paths "$1") <(public_paths "$2"))
  [ -z "$removed" ] || printf 'removed paths:\n%s\n' "$removed"
  cargo semver-checks --release-type patch --baseline-rustdoc "$1" --current-rustdoc "$2" && [ -z "$removed" ]
}

step "describe both versions"
rm -rf "$work/source"
mkdir -p "$work/source"
git archive "$baseline" | tar x -C "$work/source"
describe "$work/source" old
describe . new

step "a planted removal of a method or a re-export is found"
for plant in '(.index[] | select(.name == "client" and .inner.function)).visibility = "crate"' \
  '(.index[] | select(.inner.use.name == "BatchBuilder")).visibility = "crate"'; do
  jq -c "$plant" "$work/new/corelog.json" >"$work/planted.json"
  if is_compatible "$work/new/corelog.json" "$work/planted.json" >"$work/planted.log" 2>&1; then
    fail "not found: $plant"
  fi
  run grep -E 'Engine::client|corelog::BatchBuilder' "$work/planted.log"
done

step "compare with $baseline"
for crate in "${crates[@]//-/_}"; do
  check is_compatible "$work/old/$crate.json" "$work/new/$crate.json"
done
summary
