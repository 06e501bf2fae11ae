//! The commands under a seccomp filter that denies io_uring or fallocate.

use std::{fs, thread};

use corelog_testkit::{deny_on_this_thread, without_io_uring};
use serde_json::Value;

use crate::support::{assert_matches_schema, empty_test_dir, run_bench};

#[test]
fn without_io_uring_a_run_falls_back_to_epoll_and_warns_once() {
    for errno in [libc::EPERM, libc::ENOSYS] {
        let dir = empty_test_dir(&format!("fallback-{errno}"));
        let run = |words, code| without_io_uring(errno, || run_bench(&dir, words, code));
        let printed = run("run --total 16MiB --rounds 2 --json run.json", 0);
        assert_eq!(printed.matches("allow io_uring_setup").count(), 1, "{printed}");
        assert!(printed.contains("blocking threads instead of io_uring"), "{printed}");
        let json: Value = serde_json::from_slice(&fs::read(dir.join("run.json")).unwrap()).unwrap();
        assert_matches_schema("run", &json);
        assert_eq!(json["settings"]["runtime"], "epoll");
        assert_eq!(json["ceiling"]["granted"]["fallback"], "threads");
        let printed = run("run --total 16MiB --rounds 1 --runtime ring", 2);
        assert!(printed.contains("--runtime epoll"), "{printed}");
    }
}

#[test]
fn without_io_uring_doctor_passes_with_a_warning() {
    let dir = empty_test_dir("fallback-doctor");
    let printed = without_io_uring(libc::EPERM, || run_bench(&dir, "doctor", 0));
    for part in ["slower epoll runtime", "stored a durable batch", "is suitable"] {
        assert!(printed.contains(part), "{printed}");
    }
}

#[test]
fn a_file_system_without_fallocate_works_with_a_warning() {
    let filtered = thread::spawn(|| {
        deny_on_this_thread(&[libc::SYS_fallocate], libc::EOPNOTSUPP);
        let dir = empty_test_dir("fallback-fallocate");
        let printed = run_bench(&dir, "doctor", 0);
        assert!(
            printed.contains("ok       O_DIRECT") && printed.contains("poor     fallocate"),
            "{printed}"
        );
        let printed = run_bench(&dir, "run --total 20K --rounds 1 --batch-messages 1", 0);
        assert!(printed.contains("lacks fallocate"), "{printed}");
    });
    filtered.join().unwrap();
}
