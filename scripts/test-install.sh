#!/usr/bin/env bash
# Installs the programs outside the checkout, from `cargo package` archives and from a git URL (HEAD),
# and runs the main job. From git it installs only the inspector: the sources are the same.
# Usage: scripts/test-install.sh [ARGUMENTS OF cargo install..]
set -euo pipefail
cd "$(dirname "$0")/.."

checkout=$PWD
export CARGO_TARGET_DIR=$checkout/target
programs=(corelog-bench corelog-dump corelog-broker)
version=$(cargo pkgid -p corelog | sed 's/.*[@#]//')
# /tmp is often a tmpfs, which older kernels cannot open with O_DIRECT.
outside=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$outside"' EXIT

# The installation below compiles the archives, which is all that verification would do.
cargo package --workspace --locked --no-verify --allow-dirty --quiet
cd "$outside"
patches=()
for crate in corelog corelog-{format,io,storage,shard,tier,cluster} "${programs[@]}"; do
  tar xzmf "$CARGO_TARGET_DIR/package/$crate-$version.crate"
  patches+=(--config "patch.crates-io.$crate.path='$outside/$crate-$version'")
done
for program in "${programs[@]}"; do
  cargo install --quiet --locked --root packages --path "$program-$version" "${patches[@]}" "$@"
done
cargo install --quiet --locked --root git --git "file://$checkout" corelog-dump "$@"

packages/bin/corelog-bench run --total 32MiB --rounds 1 --dir run --keep
packages/bin/corelog-broker --version
for root in packages git; do
  "$root/bin/corelog-dump" verify run/round-*
done
