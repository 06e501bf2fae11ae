//! Tests of startup: shard numbering, placement, error messages and clean-up.

use super::*;
use crate::executor::placement::CpuPlacement;
use crate::fs::direct_io_probe::DirectIoError;
use crate::memory::huge_pages::{PoolPages, SmallBecause};
use crate::start_error::StartError;

fn noop_shard_main() -> ShardMain {
    shard_main_from(|_, _| async {})
}

fn expect_start_error(options: RuntimeOptions) -> StartError {
    match ShardThreads::start(options, noop_shard_main()) {
        Err(error) => error,
        Ok(threads) => panic!("it started: {:?}", threads.join()),
    }
}

#[test]
fn every_shard_runs_the_main_function_with_its_own_index() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "numbers");
        let seen = Arc::new(Mutex::new(Vec::new()));
        let notes = Arc::clone(&seen);
        let main = shard_main_from(move |shard, platform| {
            let notes = Arc::clone(&notes);
            async move {
                assert!(platform.disk().is_direct());
                notes.lock().expect("no panic").push(shard);
            }
        });
        let threads = ShardThreads::start(options(runtime, &dir, 3), main)
            .expect("three shards on any machine");
        assert!(threads.facts().direct);
        assert_eq!(threads.join(), vec![ShardExit::Clean; 3]);
        let mut seen = seen.lock().expect("no panic").clone();
        seen.sort_unstable();
        assert_eq!(seen, [0, 1, 2]);
        assert_eq!(std::fs::read_dir(&dir).expect("it exists").count(), 0, "no probe file is left");
    });
}

#[test]
fn a_pinned_shard_gets_a_cpu_and_requests_huge_pages() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "pinned");
        let options = RuntimeOptions {
            pinning: crate::Pinning::Always,
            pool_bytes: 4 * crate::memory::huge_alloc::huge_page_bytes(),
            ..options(runtime, &dir, 1)
        };
        let threads = ShardThreads::start(options, noop_shard_main()).expect("the runtime starts");
        let facts = threads.facts().shards[0];
        let alone = std::thread::available_parallelism().expect("it is known").get() == 1;
        assert_eq!(facts.placement == CpuPlacement::Unpinned, alone, "{facts:?}");
        // Whether huge pages are granted depends on the machine, so check only that they were
        // requested.
        assert!(
            !matches!(
                facts.pages,
                PoolPages::Small(SmallBecause::NotWanted | SmallBecause::PoolSize)
            ),
            "{facts:?}"
        );
        assert_eq!(threads.join(), [ShardExit::Clean]);
    });
}

#[test]
fn the_error_for_a_missing_data_directory_names_it() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "missing").join("nowhere");
        let error = expect_start_error(options(runtime, &dir, 1));
        let StartError::DirectIo(DirectIoError::Failed { dir: named, source, .. }) = &error else {
            panic!("{error:?}")
        };
        assert_eq!(named, &dir);
        assert_eq!(source.raw_os_error(), Some(libc::ENOENT));
        assert!(error.to_string().contains(&dir.display().to_string()), "{error}");
    });
}
