//! The broker on a file system that turns read-only after an error.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use corelog_testkit::broker::Process;
use corelog_testkit::small_disk;
use corelog_testkit::wait::until;

use crate::launch::{ExpectExit, broker_launcher, command_on, log_in, temp_dir};
use crate::messages::{DURABLE_1_MIB_SEGMENTS, PollFrom, parse_poll, poll_body};

fn assert_stored_message_is_served(broker: &Process) {
    let mut client = log_in(broker);
    for (partition, expected) in [(0, vec![(0, "kept".to_owned())]), (1, vec![])] {
        let poll = || client.query(100, &poll_body(partition, PollFrom::First, 9));
        // A poll is refused while the partition reopens, and clients retry it.
        let reply = until("an accepted poll", poll, |reply| reply.status() != 58);
        assert_eq!(parse_poll(&reply).messages, expected);
    }
}

#[test]
fn polls_and_backups_continue_on_a_read_only_file_system() {
    for flags in [&[][..], &["--journal", "--journal-bytes", "1MiB"]] {
        let dir = temp_dir();
        let (disk, mounted) = small_disk::mount_ext4(dir.path(), 64);
        let data = disk.join("data");
        let launcher = broker_launcher(&data).flags("--metrics 127.0.0.1:0").args(flags);
        let back_up = |name: &str| {
            let copy = dir.path().join(name);
            command_on(&data).arg("backup").arg(&copy).expect_exit(0, "");
            assert_stored_message_is_served(&broker_launcher(&copy).start());
        };
        let send_one = |broker: &Process, text| log_in(broker).send_to(0, &[text]).status();
        let assert_read_only = |broker: Process, name| {
            let refusal = || (send_one(&broker, "refused"), broker.http().get("/ready"));
            until("a remedy", refusal, |(status, (ready, why))| {
                assert_ne!(*status, 0);
                *ready == 503 && why.contains("mount it read-write")
            });
            broker.await_log("reopened=true");
            assert_stored_message_is_served(&broker);
            back_up(name);
            broker.kill();
        };

        let first = launcher.start();
        log_in(&first).create_test_topic(2, &[("durability", "persisted")]);
        assert_eq!(send_one(&first, "kept"), 0);
        mounted.abort_ext4_journal();
        assert_read_only(first, "reopened");
        assert_read_only(launcher.start(), "restarted");
        back_up("stopped");

        mounted.remount();
        let repaired = launcher.start();
        assert_stored_message_is_served(&repaired);
        assert_eq!(send_one(&repaired, "new"), 0);
    }
}

#[test]
fn a_backup_sends_nothing_to_an_abstract_control_socket_bound_by_another_user() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let copy = dir.path().join("copy");
    broker_launcher(&data).start().terminate();
    let dir_metadata = fs::metadata(&data).unwrap();
    let name = format!("corelog/{}/{}", dir_metadata.dev(), dir_metadata.ino());
    let bind = move || {
        let other_uid = rustix::process::Uid::from_raw(54_322);
        rustix::thread::set_thread_res_uid(other_uid, other_uid, other_uid).unwrap();
        UnixListener::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap()
    };
    let listener = std::thread::spawn(bind).join().unwrap();
    command_on(&data).arg("backup").arg(&copy).expect_exit(0, "");
    listener.set_nonblocking(true).unwrap();
    let (command, _) = listener.accept().expect("the command has checked this socket");
    assert_eq!(std::io::read_to_string(command).unwrap(), "");
}

#[test]
fn evicted_messages_are_served_after_a_restart_on_a_read_only_file_system() {
    let dir = temp_dir();
    let (disk, mounted) = small_disk::mount_ext4(dir.path(), 64);
    let launcher =
        broker_launcher(disk.join("data")).flags("--metrics 127.0.0.1:0 --tier-local-bytes 0");
    let launcher = launcher.arg("--tier").arg(dir.path().join("bucket"));
    let first = launcher.start();
    let payload = "x".repeat(256 << 10);
    let mut client = log_in(&first);
    client.create_test_topic(1, DURABLE_1_MIB_SEGMENTS);
    (0..6).for_each(|_| client.send_ok(0, &[&payload]));
    first.http().await_metric_value("corelog_tier_evicted_segments_total", 1.0);
    first.terminate();
    mounted.abort_ext4_journal();
    let restarted = launcher.start();
    let mut client = log_in(&restarted);
    for offset in 0..6 {
        let poll = || client.query(100, &poll_body(0, PollFrom::Offset(offset), 1));
        let reply = until("an accepted poll", poll, |reply| reply.status() != 58);
        assert!(parse_poll(&reply).messages == [(offset, payload.clone())], "offset {offset}");
    }
    restarted.kill();

    mounted.remount();
    launcher.start().http().await_metric_value("corelog_tier_catalog_current", 1.0);
}
