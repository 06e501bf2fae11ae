//! Tests of descriptors: their open flags, non-regular files, and the descriptor limit.

use std::fs;

use corelog_io::{File, IoOp, Open};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;

/// Returns the kernel's open flags for each descriptor that this process has on `path`.
fn open_flags_of(path: &Path) -> Vec<libc::c_int> {
    let numbers = fs::read_dir("/proc/self/fd").expect("proc is mounted").flatten();
    numbers
        .filter(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == path))
        .map(|entry| {
            let info = Path::new("/proc/self/fdinfo").join(entry.file_name());
            let info = fs::read_to_string(info).expect("an open descriptor has its info");
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
            let flags = flags.expect("fdinfo lists the flags").trim();
            libc::c_int::from_str_radix(flags, 8).expect("an octal number")
        })
        .collect()
}

/// The runtime must use the descriptor that we opened, and without O_NONBLOCK, which makes io_uring
/// return EAGAIN. O_DSYNC is not expected, because it is never set for a file opened with
/// `Open::short` (a small file). `tests/system/traced_syncs.rs` checks how files are synced.
#[test]
fn open_flags_are_set_on_the_descriptor_that_does_the_io() {
    run_on_shard("flags", |platform, dir| async move {
        let disk = platform.disk();
        let path = dir.join("file");
        let open_options =
            Open { create_new: true, dsync: true, lock: true, short: true, ..Open::default() };
        let file = disk.open(&path, open_options).await.expect("create");
        file.write_at(pattern_buffer(disk, BLOCK, 1), 0).await.expect("write");
        let [flags] = open_flags_of(&path)[..] else { panic!("{:?}", open_flags_of(&path)) };
        for (flag, name, want) in [
            (libc::O_DIRECT, "O_DIRECT", true),
            (libc::O_DSYNC, "O_DSYNC", false),
            (libc::O_CLOEXEC, "O_CLOEXEC", true),
            (libc::O_RDWR, "O_RDWR", true),
            (libc::O_NONBLOCK, "O_NONBLOCK", false),
        ] {
            assert_eq!(flags & flag != 0, want, "{name} in {flags:o}");
        }
        file.close().await.expect("close");
        assert_eq!(open_flags_of(&path), [], "closed means closed");
        let plain = disk.open(&path, Open::default()).await.expect("open");
        let [flags] = open_flags_of(&path)[..] else { panic!("{:?}", open_flags_of(&path)) };
        assert_eq!(flags & libc::O_DSYNC, 0);
        drop(plain);
    });
}

/// A FIFO with a segment's name must be refused without blocking the file thread. The test uses
/// buffered I/O, because O_DIRECT itself refuses most non-regular files.
#[test]
fn opening_a_fifo_or_directory_is_refused() {
    run_on_buffered_shard("fifo", |platform, dir| async move {
        let fifo = dir.join("fifo");
        let mode = rustix::fs::Mode::from_raw_mode(0o600);
        rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, mode).expect("a FIFO");
        for (path, write) in [(&fifo, false), (&fifo, true), (&dir, false)] {
            let opened = platform.disk().open(path, Open { write, ..Open::default() }).await;
            let error = opened.err().expect("it is no file");
            assert_eq!((error.op, &error.path), (IoOp::Open, path));
            assert_eq!(error.source.to_string(), "not a regular file");
        }
    });
}

/// Runs in its own process, because it exhausts the process's descriptors.
#[test]
fn running_out_of_descriptors_is_an_error_like_any_other() {
    let name = "tests::handles::running_out_of_descriptors_is_an_error_like_any_other";
    if !corelog_testkit::process::isolate_test_and_check_is_child(name) {
        return;
    }
    run_on_shard("nofile", |platform, dir| async move {
        let old = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(48), ..old }).expect("a lower limit");
        let disk = platform.disk();
        let mut open = Vec::new();
        let error = loop {
            match disk.open(&dir.join(open.len().to_string()), CREATE).await {
                Ok(file) => open.push(file),
                Err(error) => break error,
            }
        };
        assert_eq!(error.source.raw_os_error(), Some(libc::EMFILE), "{error}");
        assert_eq!((error.op, error.path), (IoOp::Open, dir.join(open.len().to_string())));
        // Files that are already open still work, and closing one frees a descriptor.
        let first = open.swap_remove(0);
        first.write_at(pattern_buffer(disk, BLOCK, 1), 0).await.expect("write");
        first.set_len(100).await.expect("truncate");
        first.sync().await.expect("sync");
        first.close().await.expect("close");
        open.push(disk.open(&dir.join("again"), CREATE).await.expect("there is room again"));
        for file in open {
            file.close().await.expect("close");
        }
        setrlimit(Resource::Nofile, old).expect("the old limit");
    });
}
