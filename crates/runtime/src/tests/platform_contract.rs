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
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "contract_buffered");
        let main = shard_main_from({
            let dir = dir.clone();
            move |_, platform| {
                let dir = dir.clone();
                async move {
                    assert!(!platform.disk().is_direct());
                    corelog_io::contract::suite(&platform, &dir).await;
                }
            }
        });
        let probed =
            direct_io_probe::probe_buffered(&dir, |_, _| None).expect("the directory is writable");
        let threads = ShardThreads::start_with_probe_result(
            options(runtime, &dir, 1),
            usize::MAX,
            main,
            probed,
        )
        .expect("the runtime starts");
        assert_eq!(threads.join(), [ShardExit::Clean]);
    });
}
