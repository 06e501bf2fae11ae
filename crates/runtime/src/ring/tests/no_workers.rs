//! Tests of requests that io_uring cancels because it cannot start a worker thread.

use std::fs;

use corelog_testkit::process::isolate_test_and_check_is_child;
use rustix::process::{Resource, Rlimit, Uid, getrlimit, getuid, setrlimit};

use super::io::{assert_round_trip, open, temp_dir};
use super::{executor, with_timeout};
use crate::fs::file_system::file_system_name;
use crate::ring::File;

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
        let error = File::from_test_fd(elsewhere.into()).unwrap().fdatasync().await.unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ECANCELED));
        let file = File::from_test_fd(on_disk).unwrap();
        if is_local {
            assert_round_trip(&file).await;
        } else {
            assert_eq!(file.fdatasync().await.unwrap_err().raw_os_error(), Some(libc::ECANCELED));
        }
    }));
}
