#!/bin/sh
# The system tier: tests that need root (mounts, loop devices, FUSE) or tshark, the kill and bit-rot campaigns,
# and a sample of the damage matrix.
# Usage: scripts/test-system.sh [ARGUMENTS OF cargo test..]
set -eu
cd "$(dirname "$0")/.."
if [ "$(id -u)" != 0 ]; then
    echo "$0: the system tier needs root" >&2
    exit 2
fi
# With --workspace, this reuses the build of the default tier.
exec cargo test --workspace --locked --test system --test events --test hostile --test power \
    --test kill --test rot --test matrix "$@"
