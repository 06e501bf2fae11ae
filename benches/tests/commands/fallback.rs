//! The commands under a seccomp filter that denies io_uring or fallocate.

use std::{fs, thread};

use corelog_testkit::{deny_on_this_thread, without_io_uring};
use serde_json::Value;

use crate::support::{as_its_schema_says, dir, ran};

#[test]
fn the_main_job_falls_back_and_says_so_once() {
    for errno in [libc::EPERM, libc::ENOSYS] {
        let dir = dir(&format!("fallback-{errno}"));
        let run = |words, code| without_io_uring(errno, || ran(&dir, words, code));
        let said = run("run --total 16MiB --rounds 2 --json run.json", 0);
        assert_eq!(said.matches("allow io_uring_setup").count(), 1, "{said}");
        assert!(said.contains("blocking threads instead of io_uring"), "{said}");
        let json: Value = serde_json::from_slice(&fs::read(dir.join("run.json")).unwrap()).unwrap();
        as_its_schema_says("run", &json);
        assert_eq!(json["settings"]["runtime"], "epoll");
        assert_eq!(json["ceiling"]["granted"]["fallback"], "threads");
        let said = run("run --total 16MiB --rounds 1 --runtime ring", 2);
        assert!(said.contains("--runtime epoll"), "{said}");
    }
}

#[test]
fn the_doctor_accepts_the_machine_with_a_warning() {
    let dir = dir("fallback-doctor");
    let said = without_io_uring(libc::EPERM, || ran(&dir, "doctor", 0));
    for part in ["slower epoll runtime", "stored a durable batch", "is suitable"] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn a_file_system_without_fallocate_works_with_a_warning() {
    let filtered = thread::spawn(|| {
        deny_on_this_thread(&[libc::SYS_fallocate], libc::EOPNOTSUPP);
        let dir = dir("fallback-fallocate");
        let said = ran(&dir, "doctor", 0);
        assert!(
            said.contains("ok       O_DIRECT") && said.contains("poor     fallocate"),
            "{said}"
        );
        let said = ran(&dir, "run --total 20K --rounds 1 --batch-messages 1", 0);
        assert!(said.contains("lacks fallocate"), "{said}");
    });
    filtered.join().unwrap();
}
