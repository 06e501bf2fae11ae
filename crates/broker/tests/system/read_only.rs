//! The broker on a file system that turns read-only after an error.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use corelog_testkit::broker::Process;
use corelog_testkit::small_disk;
use corelog_testkit::wait::until;

use crate::launch::{broker, directory, log_in, program};
use crate::messages::{
    CONSUMER, PollFrom, create, options_block, parse_poll, poll_body, send, to_partition,
};

fn assert_served(broker: &Process) {
    let mut client = log_in(broker);
    for (partition, expected) in [(0, vec![(0, "kept".to_owned())]), (1, vec![])] {
        let poll =
            || client.query(100, &poll_body(&CONSUMER, Some(partition), PollFrom::First, 9, false));
        // A poll is refused while the partition reopens, and clients retry it.
        let reply = until("an accepted poll", poll, |reply| reply.status() != 58);
        assert_eq!(parse_poll(&reply).messages, expected);
    }
}

#[test]
fn polls_and_backups_continue_on_a_read_only_file_system() {
    for flags in [&[][..], &["--journal", "--journal-bytes", "1MiB"]] {
        let dir = directory();
        let (disk, mounted) = small_disk::ext4(dir.path(), 64);
        let data = disk.join("data");
        let launcher = broker(&data).flags("--metrics 127.0.0.1:0").args(flags);
        let back_up = |name: &str| {
            let copy = dir.path().join(name);
            program().arg("--data").arg(&data).arg("--backup").arg(&copy).run().success();
            assert_served(&broker(&copy).start());
        };
        let send_one =
            |broker: &Process, text| send(&mut log_in(broker), &to_partition(0), &[text]).status();
        let assert_read_only = |broker: Process, name| {
            let refusal = || (send_one(&broker, "refused"), broker.http().get("/ready"));
            until("a remedy", refusal, |(status, (ready, why))| {
                assert_ne!(*status, 0);
                *ready == 503 && why.contains("mount it read-write")
            });
            broker.await_log("reopened=true");
            assert_served(&broker);
            back_up(name);
            broker.kill();
        };

        let first = launcher.start();
        create(&mut log_in(&first), 2, &options_block(&[("durability", "persisted")]));
        assert_eq!(send_one(&first, "kept"), 0);
        mounted.abort();
        assert_read_only(first, "reopened");
        assert_read_only(launcher.start(), "restarted");
        back_up("stopped");

        mounted.remount();
        let repaired = launcher.start();
        assert_served(&repaired);
        assert_eq!(send_one(&repaired, "new"), 0);
    }
}

#[test]
fn a_backup_ignores_another_users_abstract_socket() {
    let dir = directory();
    let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
    broker(&data).start().terminate();
    let about = fs::metadata(&data).unwrap();
    let name = format!("corelog/{}/{}", about.dev(), about.ino());
    let bind = move || {
        let stranger = rustix::process::Uid::from_raw(54_322);
        rustix::thread::set_thread_res_uid(stranger, stranger, stranger).unwrap();
        UnixListener::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap()
    };
    let listener = std::thread::spawn(bind).join().unwrap();
    program().arg("--data").arg(&data).arg("--backup").arg(&copy).run().success();
    listener.set_nonblocking(true).unwrap();
    let (command, _) = listener.accept().expect("the command has checked this socket");
    assert_eq!(std::io::read_to_string(command).unwrap(), "");
}

#[test]
fn evicted_messages_are_served_after_a_restart_on_a_read_only_file_system() {
    let dir = directory();
    let (disk, mounted) = small_disk::ext4(dir.path(), 64);
    let launcher = broker(disk.join("data")).flags("--metrics 127.0.0.1:0 --tier-local-bytes 0");
    let launcher = launcher.arg("--tier").arg(dir.path().join("bucket"));
    let (first, payload) = (launcher.start(), "x".repeat(256 << 10));
    let mut client = log_in(&first);
    create(
        &mut client,
        1,
        &options_block(&[("segment_size", "1MiB"), ("durability", "persisted")]),
    );
    (0..6).for_each(|_| assert_eq!(send(&mut client, &to_partition(0), &[&payload]).status(), 0));
    first.http().await_value("corelog_tier_evicted_segments_total", 1.0);
    first.terminate();
    mounted.abort();
    let restarted = launcher.start();
    let mut client = log_in(&restarted);
    for offset in 0..6 {
        let poll = || {
            client.query(100, &poll_body(&CONSUMER, Some(0), PollFrom::Offset(offset), 1, false))
        };
        let reply = until("an accepted poll", poll, |reply| reply.status() != 58);
        assert!(parse_poll(&reply).messages == [(offset, payload.clone())], "offset {offset}");
    }
    restarted.kill();

    mounted.remount();
    launcher.start().http().await_value("corelog_tier_catalog_current", 1.0);
}
