//! Files that another process has locked are read instead of mapped, and are reported as held.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use corelog_format::{ConsumerKind, OffsetEntry, OffsetTable, SLOT_LEN};
use corelog_testkit::wait::until;

use crate::support::{
    PARTITION_DIR, ScratchDir, Segment, command_on, dump_command, lock,
    o_direct_flags_of_open_logs, try_run, verify_single_segment,
};

/// Waits until `path` is unlocked. A child that another test is spawning shares this process's file
/// descriptors, and so its locks, until it calls exec.
fn wait_until_unlocked(path: &Path) {
    let other = File::open(path).expect("opened");
    until("the lock is free", || other.try_lock().err(), Option::is_none);
}

#[test]
fn verify_checks_a_locked_file_and_reports_that_a_process_holds_its_lock() {
    let scratch = ScratchDir::new();
    let path = Segment::new(0, 0, &[2, 2]).write(&scratch, "p");
    let engine = lock(&path);
    let report = verify_single_segment(&path, 0);
    assert_eq!((&report["verdict"], &report["batches"]), (&"clean".into(), &2.into()));
    assert_eq!(report["findings"][0]["finding"], "held");
    // `verify` took no lock and left none.
    drop(engine);
    wait_until_unlocked(&path);
    assert_eq!(verify_single_segment(&path, 0)["findings"], serde_json::json!([]));
    wait_until_unlocked(&path);
}

/// Damage in a locked file may be a write in progress, so `verify` reads the tail again. That
/// second read must expect the offset after the last valid batch. If it expected the segment's
/// first offset, it would accept the duplicated batches.
#[test]
fn a_duplicated_tail_is_reported_as_damage_whether_or_not_the_file_is_locked() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2]);
    let end = segment.bytes.len();
    segment.bytes.extend_from_within(..);
    let path = segment.write(&scratch, "p");
    let unlocked = verify_single_segment(&path, 1);
    let _engine = lock(&path);
    let locked = verify_single_segment(&path, 1);
    assert_eq!(locked["faults"][0]["position"], end);
    for field in ["verdict", "batches", "faults"] {
        assert_eq!(locked[field], unlocked[field], "{field}");
    }
}

/// The page cache may hold stale pages of a file that an engine writes with O_DIRECT. So commands
/// use O_DIRECT for a locked file, but not for an unlocked one.
#[test]
fn a_locked_file_is_read_with_o_direct() {
    let scratch = ScratchDir::new();
    // The output exceeds the pipe and the output buffer, so the program blocks with the file open.
    let path = Segment::new(0, 0, &[100; 40]).write(&scratch, "p");
    for words in ["show --messages", "extract --format ndjson"] {
        let engine = lock(&path);
        assert!(reads_with_o_direct(words, &path), "{words}");
        drop(engine);
        wait_until_unlocked(&path);
        assert!(!reads_with_o_direct(words, &path), "{words}: an unlocked file is mapped");
    }
}

/// Locks the data directory as an engine does, but no segment. That is what the inspector sees of a
/// segment that was locked after it has read the table of locks.
fn lock_data_dir(scratch: &ScratchDir) -> File {
    lock(&scratch.write_file("LOCK", b""))
}

/// A running engine also serves messages from memory, so its consumers may be ahead of the files.
#[test]
fn a_missed_lock_causes_no_finding_about_consumer_offsets() {
    let scratch = ScratchDir::new();
    let log = Segment::new(0, 0, &[2, 2]).write(&scratch, PARTITION_DIR);
    let entries =
        vec![OffsetEntry { kind: ConsumerKind::Consumer, id: 1, name_hash: 0, offset: 9 }];
    let mut file = vec![0; 2 * SLOT_LEN];
    OffsetTable { sequence: 1, incarnation: 1, entries }.encode(&mut file[..SLOT_LEN]);
    scratch.write_file(&format!("{PARTITION_DIR}/consumer_offsets"), &file);
    let has_finding = || {
        let out = try_run("verify --json", log.parent().unwrap()).out;
        out.contains("consumer_offset_beyond_the_end")
    };
    let engine = lock_data_dir(&scratch);
    assert!(!has_finding());
    engine.unlock().expect("unlocked");
    assert!(has_finding());
}

#[test]
fn a_segment_that_a_running_engine_may_write_is_read_with_o_direct_although_its_lock_is_missed() {
    let scratch = ScratchDir::new();
    let sealed = Segment::new(0, 0, &[100; 40]).write(&scratch, PARTITION_DIR);
    let active = Segment::new(0, 4000, &[100; 40]);
    scratch.write_file(&format!("{PARTITION_DIR}/manifest"), &active.manifest_with_mark_at(0));
    let active = active.write(&scratch, PARTITION_DIR);
    let _engine = lock_data_dir(&scratch);
    assert!(reads_with_o_direct("show --messages", &active));
    assert!(!reads_with_o_direct("show --messages", &sealed));
}

#[test]
fn the_table_of_locks_is_not_read_for_each_partition() {
    const PARTITIONS: usize = 100;
    let scratch = ScratchDir::new();
    for id in 0..PARTITIONS {
        Segment::new(0, 0, &[1]).write(&scratch, &format!("streams/0/topics/{id}/partitions/0"));
    }
    let _engine = lock_data_dir(&scratch);
    let _others = Vec::from_iter((0..400).map(|_| {
        let file = File::open(&*scratch).expect("opened");
        file.lock_shared().expect("locked");
        file
    }));
    let table_bytes = std::fs::read("/proc/locks").expect("read").len();
    for command in ["ls", "verify", "show", "stats", "offsets"] {
        // A process inherits the counters of the children that it has waited for.
        let mut shell = Command::new("sh");
        shell.args(["-c", r#""$@" >&2; cat /proc/$$/io"#, "sh"]).arg(dump_command().get_program());
        let output = shell.arg(command).arg(scratch.join("streams")).output().expect("it runs");
        let counters = String::from_utf8(output.stdout).expect("text");
        let read: usize =
            counters.split_whitespace().nth(1).expect("rchar").parse().expect("a number");
        assert!(
            read < PARTITIONS * table_bytes,
            "{command} read {read} bytes, and the table has {table_bytes}"
        );
    }
}

/// Whether a command reads its log with O_DIRECT. Its output must exceed what a pipe holds.
fn reads_with_o_direct(words: &str, path: &Path) -> bool {
    let mut child = command_on(words, path).stdout(Stdio::piped()).spawn().expect("it starts");
    // Once the program prints, it has chosen how to read the file.
    child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it prints");
    let flags =
        until("the log is open", || o_direct_flags_of_open_logs(&child), |it| !it.is_empty());
    // Closing its output ends the program.
    drop(child.stdout.take());
    child.wait().expect("it ends");
    flags.contains(&true)
}
