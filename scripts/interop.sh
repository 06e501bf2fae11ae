#!/usr/bin/env bash
# Runs Apache Iggy's released Rust SDK, command-line client and Python client against corelog-broker.
# Usage: scripts/interop.sh [--build | ARGUMENTS OF cargo test..]. Needs the network the first time.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$PWD/target/interop
manifest=(--locked --manifest-path crates/broker/interop/Cargo.toml --target-dir "$target")

cargo build --quiet "${manifest[@]}" -p iggy-cli -p corelog-interop --bins
cargo test --quiet "${manifest[@]}" --no-run
cargo test --quiet "${manifest[@]}" --no-run --test '*' # also the tests that run only on request

# The copy of the requirements marks a complete installation.
venv=$target/venv
requirements=crates/broker/interop/python/requirements.txt
if ! cmp -s "$requirements" "$venv/requirements.txt"; then
  python3 -m venv --clear "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: -r "$requirements"
  cp "$requirements" "$venv/requirements.txt"
fi
[ "${1:-}" != --build ] || exit 0

# CORELOG_BROKER may name a broker that is already built.
if [ -z "${CORELOG_BROKER:-}" ]; then
  CARGO_TARGET_DIR=$PWD/target cargo build --locked -p corelog-broker
fi
export CORELOG_BROKER=${CORELOG_BROKER:-$PWD/target/debug/corelog-broker}
export CORELOG_IGGY_CLI=$target/debug/iggy
export CORELOG_PYTHON=$venv/bin/python
cargo test "${manifest[@]}" "$@"
# Run the soak test of scripts/soak.sh for one minute. In parallel, run one scenario of
# scripts/cluster-faults.sh for each rule of docs/repair.md; those scenarios mostly wait.
"$target/debug/soak" 1 &
soak=$!
trap 'kill "$soak" 2>/dev/null || true' EXIT
"$target/debug/faults" --pace=4 --only=MissLongerExpiry,ClockJump,DamageVoter,RotEverywhere,sealed-log.lost 5 1
wait "$soak"
trap - EXIT
# Inject each transient fault once. Power cuts, also those of a single broker, and full disks need root.
if [ "$(id -u)" = 0 ]; then
  cargo test --quiet "${manifest[@]}" --test system
  "$target/debug/faults" --nodes=3 --only=transient --power-cuts 15
else
  "$target/debug/faults" --nodes=3 --only=transient 12
fi
