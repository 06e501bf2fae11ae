//! Tests of requests that io_uring cancels because it cannot start a worker thread.

use std::fs;

use corelog_testkit::process::isolate_test_and_check_is_child;
use rustix::process::{Resource, Rlimit, Uid, getrlimit, getuid, setrlimit};

use super::io::{adopt, assert_round_trip, open};
use super::{executor, temp_dir, with_timeout};
use crate::fs::file_system::file_system_name;

#[test]
fn a_cancelled_request_is_performed_unless_it_may_have_run() {
    if !isolate_test_and_check_is_child(
        "ring::tests::no_workers::a_cancelled_request_is_performed_unless_it_may_have_run",
    ) {
        return;
    }
    let dir = temp_dir();
    let executor = executor();
    let is_local = ["ext4", "xfs", "btrfs"].contains(&file_system_name(dir.path()).as_str());
    let on_disk = open(&dir.path().join("a"));
    let elsewhere = fs::File::open("/proc/self/status").unwrap();
    drop(dir);
    if getuid().is_root() {
        rustix::thread::set_thread_uid(Uid::from_raw(65_534)).unwrap();
    }
    setrlimit(Resource::Nproc, Rlimit { current: Some(1), ..getrlimit(Resource::Nproc) }).unwrap();
    executor.run(with_timeout(async {
        // Performing this sync would fail with EINVAL.
        let error = adopt(elsewhere).fdatasync().await.unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ECANCELED));
        let file = adopt(on_disk);
        if is_local {
            assert_round_trip(&file).await;
        } else {
            assert_eq!(file.fdatasync().await.unwrap_err().raw_os_error(), Some(libc::ECANCELED));
        }
    }));
}
