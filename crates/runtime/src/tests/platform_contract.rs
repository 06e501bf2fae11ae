//! Runs the platform contract suite, which the simulated platform also passes.

use super::*;

#[test]
fn direct_io_satisfies_the_platform_contract() {
    run_on_shard("contract", |platform, dir| async move {
        corelog_io::contract::suite(&platform, &dir).await;
    });
}

/// Runs the suite with buffered I/O, which is the fallback of `DirectIo::Preferred`. The test
/// forces this mode, because the build's file system supports O_DIRECT.
#[test]
fn buffered_io_satisfies_the_platform_contract() {
    run_on_buffered_shard("contract_buffered", |platform, dir| async move {
        assert!(!platform.disk().is_direct());
        corelog_io::contract::suite(&platform, &dir).await;
    });
}
