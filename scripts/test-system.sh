#!/bin/sh
# The system tier: tests that need root (mounts, loop devices, FUSE) or tshark, tests of several brokers, and
# samples of the fault campaigns.
# Usage: scripts/test-system.sh [ARGUMENTS OF cargo nextest run..]
# Needs cargo-nextest, fuse3, fuse-overlayfs, util-linux, e2fsprogs, xfsprogs, btrfs-progs and tshark, and what
# docs/testing.md lists: Linux 6.15 for disks with 16 KiB sectors, and tracefs for the events of ext4 and iomap.
set -eu
cd "$(dirname "$0")/.."
if [ "$(id -u)" != 0 ]; then
    echo "$0: the system tier needs root" >&2
    exit 2
fi
if ! command -v cargo-nextest >/dev/null; then
    echo "$0: the system tier needs cargo-nextest: cargo install --locked cargo-nextest" >&2
    exit 2
fi
# Each test gets its own mount namespace. Otherwise a test that unshares its namespace would keep the other
# tests' mounts alive, and their remounts would get the old file system back.
export "CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER=unshare --mount"
# With --workspace, this reuses the build of the default tier.
exec cargo nextest run --workspace --locked --test system "$@"
