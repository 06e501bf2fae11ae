#!/usr/bin/env bash
# Shows how often a message's bytes are copied on the append and poll paths, by counting the bytes that
# memcpy and memmove move. Fails if there is an extra copy. The result does not depend on timing. This is an
# ordinary test (benches/tests/copies), so CI also runs it on every change.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo test --locked --quiet -p corelog-bench --test copies -- --nocapture
