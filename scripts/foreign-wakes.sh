#!/usr/bin/env bash
# Runs the runtime's tests of cross-thread wakes against a patched copy of glommio, in which spin loops
# widen the race windows from a few instructions to microseconds. A task that is freed twice aborts the run.
# See `run_detached_with_remote_wakes` in crates/runtime/src/executor/tasks.rs.
#
#   scripts/foreign-wakes.sh [ROUNDS]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

rounds="${1:-10}"
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")/foreign-wakes"
source="$(cargo metadata --format-version 1 --locked |
    grep -o '"manifest_path":"[^"]*/glommio-0\.9\.0/Cargo\.toml"' | cut -d'"' -f4)"
rm -rf "$target/glommio"
mkdir -p "$target"
cp -r "$(dirname "$source")" "$target/glommio"

# insert LINE FILE CODE: inserts CODE after LINE. Fails unless LINE occurs exactly once, as in glommio 0.9.0.
insert() {
    local file="$target/glommio/src/task/$2"
    [[ "$(grep -cF -- "$1" "$file")" == 1 ]] || { echo "$2: not the glommio known here" >&2; exit 2; }
    awk -v line="$1" -v code="$3" '{ print } index($0, line) { print code }' "$file" >"$file.new"
    mv "$file.new" "$file"
}
spin='for _ in 0..COUNT { std::hint::spin_loop() }'
# Delay 1: another thread has queued the wake, but still holds its reference to the task.
insert 'unsafe fn wake(ptr: *const ()) {' raw.rs "
        static TURN: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
        if Self::thread_id() != Some(Self::from_ptr(ptr).my_id()) {
            Self::do_wake(ptr);
            let turns = TURN.fetch_add(1, Ordering::Relaxed) * 61 % 8000;
            ${spin/COUNT/turns}
            return Self::drop_waker(ptr);
        }"
# Delay 2: that thread has dropped the last reference, but has not yet taken a new one.
insert 'if Self::decrement_references(&*(raw.header as *mut Header)) == 0 {' raw.rs "${spin/COUNT/3000}"
# Delay 3: the task's own thread is dropping the join handle of the completed task.
# shellcheck disable=SC2016 # the backticks are part of a Rust comment
insert '// Optimistically assume the `JoinHandle` is being dropped just after creating' join_handle.rs \
    "if (*header).state & COMPLETED != 0 { ${spin/COUNT/2000} }"

# Patching glommio changes the lock file, so restore it on exit.
lock="$(mktemp)"
cp Cargo.lock "$lock"
trap 'mv "$lock" Cargo.lock' EXIT
for ((round = 1; round <= rounds; round++)); do
    CORELOG_TEST_FULL=1 CARGO_TARGET_DIR="$target" cargo test --quiet \
        --config "patch.crates-io.glommio.path=\"$target/glommio\"" \
        -p corelog-runtime --lib tests::foreign_thread_wakes -- --test-threads=1
done
