#!/bin/sh
# Checks the lock-free protocols of the shard crate and the runtime in all interleavings that loom finds.
set -eu
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/loom")
mkdir -p "$target"

# Generates modules for crates/shard/tests/loom/runtime.rs: the runtime's own source, with loom's atomics. A
# store becomes a swap, because loom does not order a plain store after a concurrent swap, and would report
# lost wakes that cannot happen.
export CORELOG_LOOM_MODULES="$target/modules.rs"
for module in memory/lease ring/remote_wake; do
    echo "mod ${module#*/} {"
    sed -e 's/std::sync::atomic/loom::sync::atomic/; s/sleeping.store(/sleeping.swap(/' \
        -e 's/rustix::io/super::io/' \
        -e '/^#\[cfg(test)\]/,$d' "crates/runtime/src/$module.rs"
    echo "}"
done >"$CORELOG_LOOM_MODULES"

# The models are small, so optimisation would cost more build time than it saves.
RUSTFLAGS="--cfg loom -C opt-level=0" CARGO_TARGET_DIR=$target \
    cargo test -p corelog-shard --test loom "$@"
