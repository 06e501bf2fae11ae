#!/usr/bin/env bash
# Installs the programs outside the checkout, from `cargo package` archives and from a git URL (HEAD), and
# smoke-tests them. From git it installs only the inspector, because the sources are the same.
# Usage: scripts/test-install.sh [ARGUMENTS OF cargo install..]
set -euo pipefail
cd "$(dirname "$0")/.."

checkout=$PWD
export CARGO_TARGET_DIR=$checkout/target/install
programs=(corelog-broker corelog-bench corelog-dump)
version=$(cargo pkgid -p corelog | sed 's/.*[@#]//')
# /tmp is often a tmpfs, which older kernels cannot open with O_DIRECT.
outside=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$outside"' EXIT

# Nothing is optimised, because that takes up to six times as long, and each program recompiles its
# dependencies with different features. The archives lack the workspace's profile. With identical settings,
# the installation from git reuses their compiled dependencies.
install=(cargo install --quiet --locked --force)
for setting in opt-level=0 debug=false lto=false codegen-units=16; do
  install+=(--config "profile.release.$setting")
done
install+=("$@")

# The installation below compiles the archives, which is all that verification would do.
cargo package --workspace --locked --no-verify --allow-dirty --quiet
cd "$outside"
packages=(--root "$CARGO_TARGET_DIR/packages")
for crate in corelog corelog-{cli,format,io,runtime,storage,shard,tier,cluster} "${programs[@]}"; do
  tar xzmf "$CARGO_TARGET_DIR/package/$crate-$version.crate"
  packages+=(--config "patch.crates-io.$crate.path='$outside/$crate-$version'")
done
"${install[@]}" "${packages[@]}" --path "corelog-broker-$version"
"${install[@]}" "${packages[@]}" --path "corelog-bench-$version"
"${install[@]}" "${packages[@]}" --path "corelog-dump-$version"
"${install[@]}" --root git --git "file://$checkout" corelog-dump

bin=$CARGO_TARGET_DIR/packages/bin
"$bin/corelog-bench" run --total 32MiB --rounds 1 --dir run --keep
"$bin/corelog-broker" --version
"$bin/corelog-dump" verify run/round-*
git/bin/corelog-dump verify run/round-*
