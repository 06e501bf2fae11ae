//! Tests `backup` with a broker that is running, stopping, killed or stopped.

mod tiered;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use corelog_testkit::broker::{Launcher, Process};
use corelog_testkit::wait::until;
use tempfile::TempDir;

use crate::accounts::{USER_PASSWORD, create_token, create_user};
use crate::client::{Client, join};
use crate::launch::{
    ExpectExit, PASSWORD_VARIABLE, broker_launcher, launcher_without_args, temp_dir,
};
use crate::messages::{DURABLE_1_MIB_SEGMENTS, ENCODED_CONSUMER, PollFrom, encode_topic_path};

const PASSWORD: &str = "only-in-the-backup";
const DELETE_TOPIC_OPERATION: u8 = 134;

fn start_and_log_in(launcher: Launcher) -> (Process, Client) {
    let program = launcher.start();
    let mut client = Client::connect(program.listen_address());
    client.log_in(PASSWORD).expect_ok();
    (program, client)
}

fn payload(offset: u64) -> String {
    format!("{offset:020000}")
}

/// Starts a broker with one topic and `messages` durable messages.
fn start_broker_with_messages(data: &Path, messages: u64) -> (Process, Client) {
    let (program, mut client) =
        start_and_log_in(broker_launcher(data).env(PASSWORD_VARIABLE, PASSWORD));
    client.create_test_topic(1, DURABLE_1_MIB_SEGMENTS);
    for offset in 0..messages {
        client.send_ok(0, &[&payload(offset)]);
    }
    (program, client)
}

/// Starts a broker without a password variable, so that only the stored password works.
fn start_with_stored_password(data: &Path) -> (Process, Client) {
    start_and_log_in(broker_launcher(data).env_remove(PASSWORD_VARIABLE))
}

/// Returns the backup command. It runs in `dir`, which is not the broker's working directory.
fn backup_command(dir: &TempDir, data: &str, to: &str) -> Launcher {
    launcher_without_args().working_dir(dir).args(["--data", data, "backup", to])
}

#[test]
fn a_backup_under_load_restores_messages_offsets_and_users() {
    let dir = temp_dir();
    // Use a path that is too long for a Unix socket address, to check that the control socket in
    // the data directory still works.
    let data = dir.path().join("d".repeat(120));
    let (program, mut client) = start_broker_with_messages(&data, 0);
    let consumer = join([&ENCODED_CONSUMER, &encode_topic_path(), &[1, 0, 0, 0, 0]]);
    client.send_ok(0, &[&payload(0), &payload(1)]);
    client.execute(161, &join([&consumer, &1_u64.to_le_bytes(), &[1]])).expect_ok();
    create_user(&mut client, "alice", &[0]).expect_ok();
    let token = create_token(&mut client, "token", 0);
    let sent = AtomicU64::new(2);
    let is_done = AtomicBool::new(false);
    let (before, report) = thread::scope(|scope| {
        scope.spawn(|| {
            for offset in (2..10_000).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                client.send_ok(0, &[&payload(offset)]);
                sent.store(offset + 1, Ordering::SeqCst);
            }
        });
        let before = until("two segments", || sent.load(Ordering::SeqCst), |sent| *sent > 120);
        let report = backup_command(&dir, data.to_str().unwrap(), "copy")
            .expect_exit(0, "")
            .combined_output();
        is_done.store(true, Ordering::SeqCst);
        (before, report)
    });
    assert!(report.contains("copy, partitions: 1") && report.contains("linked: 0"), "{report}");
    assert_eq!(fs::metadata(data.join("control.sock")).unwrap().mode() & 0o777, 0o600);
    backup_command(&dir, data.to_str().unwrap(), "copy").expect_exit(1, "copy is not empty");
    assert_eq!(client.verify_messages(0, payload), sent.into_inner());
    client.execute(DELETE_TOPIC_OPERATION, &encode_topic_path()).expect_ok();
    let log = program.terminate();
    for event in ["backup_started", "backup_completed", "backup_failed"] {
        assert!(log.contains(event), "{event}: {log}");
    }
    assert!(!data.join("control.sock").exists());

    let (program, mut client) = start_with_stored_password(&dir.path().join("copy"));
    assert!(client.verify_messages(0, payload) >= before);
    assert_eq!(client.query(120, &consumer).body[12..], 1_u64.to_le_bytes());
    client.log_in_as(&[&token]).expect_ok();
    client.log_in_as(&["alice", USER_PASSWORD]).expect_ok();
    assert!(program.terminate().contains("not_clean=0"));
}

#[test]
fn a_backup_under_load_shows_all_partitions_at_one_instant() {
    let dir = temp_dir();
    let launcher = broker_launcher(dir.path().join("data")).env(PASSWORD_VARIABLE, PASSWORD);
    let (_program, mut client) = start_and_log_in(launcher);
    client.create_test_topic(100, &[]);
    let is_done = AtomicBool::new(false);
    let backup = thread::scope(|scope| {
        scope.spawn(|| {
            for id in [0, 99].into_iter().cycle().take_while(|_| !is_done.load(Ordering::SeqCst)) {
                client.send_ok(id, &["x"]);
            }
        });
        let backup = backup_command(&dir, "data", "copy").run_to_exit();
        is_done.store(true, Ordering::SeqCst);
        backup
    });
    backup.assert_success();
    let (_restored, mut client) = start_with_stored_password(&dir.path().join("copy"));
    let [first, last] =
        [0, 99].map(|id| client.poll(id, PollFrom::Offset(0), 100_000).messages.len());
    assert!(first == last || first == last + 1, "{first} and {last} messages");
}

#[test]
fn a_backup_links_the_sealed_segments_on_request() {
    let dir = temp_dir();
    let _running = start_broker_with_messages(&dir.path().join("data"), 60);
    let backup = launcher_without_args().working_dir(&dir).flags("backup --data data --link copy");
    backup.expect_exit(0, "");
    let segment = dir.path().join("copy/streams/0/topics/0/partitions/0/00000000000000000000.log");
    assert_eq!(fs::metadata(segment).unwrap().nlink(), 2);
}

#[test]
fn a_backup_of_a_flipped_bit_fails_whether_or_not_the_broker_runs() {
    let dir = temp_dir();
    let mut running = Some(start_broker_with_messages(&dir.path().join("data"), 60));
    let segment = dir.path().join("data/streams/0/topics/0/partitions/0/00000000000000000000.log");
    File::options().write(true).open(segment).unwrap().write_all_at(b"1", 30_000).unwrap();
    for name in ["online", "offline"] {
        let backup = backup_command(&dir, "data", name).run_to_exit();
        backup.assert_code_and_output(1, "it lacks offsets 1 to 1");
        drop(running.take());
    }
}

#[test]
fn backup_works_offline_and_online_despite_a_killed_brokers_stale_control_socket() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    drop(start_broker_with_messages(&data, 3));
    assert!(data.join("control.sock").exists());
    backup_command(&dir, "data", "offline").expect_exit(0, "");
    assert_eq!(
        start_with_stored_password(&dir.path().join("offline")).1.verify_messages(0, payload),
        3
    );
    let (program, _) = start_with_stored_password(&data);
    backup_command(&dir, "data", "online").expect_exit(0, "");
    let log = program.terminate();
    assert!(log.contains("backup_completed") && log.contains("omitted_messages"), "{log}");
}

#[test]
fn a_backup_inside_the_data_directory_causes_a_warning() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let mut running = Some(start_broker_with_messages(&data, 1));
    fs::create_dir(dir.path().join("data-backups")).unwrap();
    std::os::unix::fs::symlink("../data-backups", data.join("out")).unwrap();
    std::os::unix::fs::symlink("data", dir.path().join("link")).unwrap();
    for name in ["online", "offline"] {
        for (parent, is_inside) in [("data/a", true), ("link", true), ("data/out", false)] {
            let backup = backup_command(&dir, "data", &format!("{parent}/{name}"));
            let output = backup.expect_exit(0, "").combined_output();
            assert_eq!(output.contains("inside the data directory"), is_inside, "{output}");
        }
        drop(running.take());
    }
}

#[test]
fn a_backup_of_an_invalid_data_directory_creates_nothing() {
    let dir = temp_dir();
    backup_command(&dir, "typo", "copy")
        .expect_exit(1, "cannot open the data directory typo: No such file");
    backup_command(&dir, ".", "copy").expect_exit(1, "is not a data directory");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn an_interrupted_backup_fails_and_its_incomplete_copy_cannot_be_opened() {
    for is_killed in [true, false] {
        let dir = temp_dir();
        let data = dir.path().join("data");
        let copy = dir.path().join("copy");
        let (program, mut client) = start_broker_with_messages(&data, 1);
        // This large sparse file takes long to copy, so the backup is still running during the
        // steps below.
        File::create(data.join("ballast")).unwrap().set_len(8 << 30).unwrap();
        let running = backup_command(&dir, "data", "copy").spawn();
        until("copying", || copy.join("ballast").exists(), |exists| *exists);
        assert_eq!(
            client.execute(DELETE_TOPIC_OPERATION, &encode_topic_path()).body_error_code(),
            58
        );
        backup_command(&dir, "data", "second").expect_exit(1, "another backup is running");
        match is_killed {
            true => drop(program),
            false => assert!(program.terminate().contains("backup_failed")),
        }
        running
            .wait()
            .assert_code_and_output(1, "the broker stopped without confirming the backup");
        broker_launcher(&copy).expect_exit(1, "is an incomplete backup");
        backup_command(&dir, "copy", "again").expect_exit(1, "is an incomplete backup");
    }
}

#[test]
fn bad_backup_requests_are_refused_and_a_backup_completes_after_its_client_disconnects() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (program, _) = start_broker_with_messages(&data, 1);
    // Reach the socket through `/proc/self/fd`, because its real path may be too long for a Unix
    // socket address.
    let opened = File::open(&data).unwrap();
    let socket = format!("/proc/self/fd/{}/control.sock", std::os::fd::AsRawFd::as_raw_fd(&opened));
    let request = |bytes: &[u8]| {
        let mut peer = UnixStream::connect(&socket).unwrap();
        peer.write_all(bytes).unwrap();
        peer
    };
    let copy = dir.path().join("copy");
    let whole = format!("back-up\x0000{}\0", copy.display());
    for (bytes, is_closed, why) in [
        (&whole.as_bytes()[..whole.len() - 2], true, "unknown request"),
        (b"back-up\x0000relative\0", true, "unknown request"),
        (&[b'x'; 10_000], false, "longer than 4096 bytes"),
        (b"back", false, "no complete request within 2s"),
    ] {
        let mut peer = request(bytes);
        let mut reply = Vec::new();
        if is_closed {
            peer.shutdown(Shutdown::Write).unwrap();
        }
        // If the broker closes the socket with bytes unread, the read fails with a reset.
        let _ = peer.read_to_end(&mut reply);
        let reply = String::from_utf8(reply).unwrap();
        assert!(reply.starts_with("error ") && reply.contains(why), "{why}: {reply}");
    }
    drop(request(whole.as_bytes()));
    program.await_log("backup_completed");
    assert!(copy.join("catalog.redb").exists() && !copy.join("BACKUP-INCOMPLETE").exists());
    let log = program.terminate();
    assert!(log.contains("control_refused"), "{log}");
}

#[test]
fn a_broker_that_cannot_bind_its_control_socket_still_serves() {
    let dir = temp_dir();
    fs::create_dir_all(dir.path().join("data/control.sock")).unwrap();
    let (program, mut client) = start_broker_with_messages(&dir.path().join("data"), 1);
    backup_command(&dir, "data", "copy").expect_exit(1, "nothing listens on its control socket");
    assert_eq!(client.verify_messages(0, payload), 1);
    assert!(program.terminate().contains("control_unavailable"));
}
