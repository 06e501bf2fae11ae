#!/bin/sh
# Checks the format and the lints of the packages outside the workspace.
set -eu
cd "$(dirname "$0")/.."
# Nothing is linked, so libFuzzer need not be compiled.
export CUSTOM_LIBFUZZER_PATH=/nonexistent/libfuzzer.a CARGO_PROFILE_DEV_DEBUG=false
for package in crates/broker/interop benches/peers crates/broker/fuzz crates/format/fuzz; do
    cargo fmt --manifest-path "$package/Cargo.toml" --check
    cargo clippy --quiet --locked --manifest-path "$package/Cargo.toml" --target-dir target/interop \
        --config 'profile.dev.package."*".opt-level=0' --all-targets -- -D warnings
done
# Those with `test = false` are not among all targets.
cargo clippy --quiet --locked --manifest-path crates/broker/interop/Cargo.toml --target-dir target/interop \
    --test '*' -- -D warnings
