//! Tests `follow` on a partition that is written as an engine writes it: preallocated, in pieces,
//! and with segment rolls.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Stdio};

use corelog_testkit::wait::until;
use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::Value;

use crate::schema::assert_matches_schema;
use crate::support::{ScratchDir, Segment, command_on, o_direct_flags_of_open_logs, run};

/// A running `follow` process, which is killed on drop.
pub(crate) struct FollowProcess {
    child: Child,
    /// The process's standard output. A test takes it to close the pipe.
    stdout_reader: Option<BufReader<ChildStdout>>,
}

impl FollowProcess {
    pub(crate) fn start(partition: &Path, flags: &[&str]) -> FollowProcess {
        let mut child = command_on("follow --ndjson --messages", partition)
            .args(flags)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let lines = child.stdout.take().map(BufReader::new);
        FollowProcess { child, stdout_reader: lines }
    }

    /// Waits for the next output line and returns its offset.
    fn read_next_offset(&mut self) -> u64 {
        let mut line = String::new();
        let lines = self.stdout_reader.as_mut().expect("a pipe");
        let has_output = || !lines.buffer().is_empty() || ioctl_fionread(lines.get_ref()) != Ok(0);
        until("a line", has_output, |has_output| *has_output);
        lines.read_line(&mut line).expect("a line");
        let value: Value = serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: {line:?}"));
        value["offset"].as_u64().expect("a number")
    }

    pub(crate) fn expect_offsets(&mut self, offsets: std::ops::Range<u64>) {
        for offset in offsets {
            assert_eq!(self.read_next_offset(), offset);
        }
    }

    /// Waits until the process has opened its log with O_DIRECT and then polled it at least twice.
    /// Polls are counted by voluntary context switches, of which one poll causes at most three.
    fn wait_for_two_polls(&self) {
        until(
            "a direct read",
            || o_direct_flags_of_open_logs(&self.child),
            |logs| logs.contains(&true),
        );
        let process = procfs::process::Process::new(self.child.id() as i32).unwrap();
        let context_switches = || process.status().unwrap().voluntary_ctxt_switches.unwrap();
        let before = context_switches();
        until("two polls", context_switches, |now| *now > before + 6);
    }

    /// Runs `work` while the program is stopped.
    pub(crate) fn run_while_suspended(&self, work: impl FnOnce()) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::STOP).expect("a signal");
        waitpid(Some(pid), WaitOptions::UNTRACED).expect("it stops");
        work();
        kill_process(pid, Signal::CONT).expect("a signal");
    }

    /// Sends SIGINT, as Ctrl-C does, and returns the exit code and standard error.
    pub(crate) fn send_sigint_and_wait(mut self) -> (Option<i32>, String) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::INT).expect("a signal");
        let status = self.child.wait().expect("it ends");
        let mut err = String::new();
        let mut stderr = self.child.stderr.take().expect("a pipe");
        std::io::Read::read_to_string(&mut stderr, &mut err).expect("UTF-8");
        (status.code(), err)
    }
}

impl Drop for FollowProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The active segment of a partition, preallocated and locked.
struct ActiveSegment {
    file: File,
    path: PathBuf,
    written_bytes: usize,
}

impl ActiveSegment {
    fn create(dir: &Path, first_offset: u64) -> ActiveSegment {
        fs::create_dir_all(dir).expect("created");
        let path = dir.join(format!("{first_offset:020}.log"));
        let file = File::create_new(&path).expect("created");
        file.lock().expect("locked");
        file.set_len(1 << 20).expect("allocated");
        ActiveSegment { file, path, written_bytes: 0 }
    }

    /// Writes the bytes of `segment` from the end of the previous write up to position `to`.
    fn write_up_to(&mut self, segment: &Segment, to: usize) {
        self.file
            .write_all_at(&segment.bytes[self.written_bytes..to], self.written_bytes as u64)
            .expect("written");
        self.file.sync_data().expect("synced");
        self.written_bytes = to;
    }

    fn seal(self) -> PathBuf {
        self.file.set_len(self.written_bytes as u64).expect("truncated");
        self.path
    }
}

#[test]
fn new_messages_are_printed_across_segment_rolls() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    let first = Segment::new(0, 0, &[2, 3, 1, 2]);
    let mut active = ActiveSegment::create(&dir, 0);
    active.write_up_to(&first, first.batch_ranges[0].end);
    let mut all = FollowProcess::start(&dir, &["--from", "start"]);
    let mut from_four = FollowProcess::start(&dir, &["--from", "4"]);
    all.expect_offsets(0..2);
    // A half-written batch is not printed, and is not lost once it is complete.
    active.write_up_to(&first, first.batch_ranges[1].start + 100);
    all.wait_for_two_polls();
    active.write_up_to(&first, first.batch_ranges[1].end);
    all.expect_offsets(2..5);
    from_four.expect_offsets(4..5);
    active.write_up_to(&first, first.bytes.len());
    let sealed = active.seal();
    let second = Segment::new(0, 8, &[1, 1]);
    let mut active = ActiveSegment::create(&dir, 8);
    active.write_up_to(&second, second.bytes.len());
    all.expect_offsets(5..10);
    from_four.expect_offsets(5..10);
    let mut tail = FollowProcess::start(&dir, &[]);
    // Deleting an old segment affects no follower, including the one that started at the end.
    tail.wait_for_two_polls();
    fs::remove_file(sealed).expect("removed");
    let third = Segment::new(0, 10, &[2]);
    let sealed = active.seal();
    let mut active = ActiveSegment::create(&dir, 10);
    active.write_up_to(&third, third.bytes.len());
    for follower in [&mut all, &mut from_four, &mut tail] {
        follower.expect_offsets(10..12);
    }
    for follower in [all, from_four, tail] {
        assert_eq!(follower.send_sigint_and_wait(), (Some(0), String::new()));
    }
    assert!(sealed.exists());
}

#[test]
fn offsets_that_retention_deletes_before_they_are_read_are_reported() {
    let scratch = ScratchDir::new();
    let first = Segment::new(0, 0, &[2]).write(&scratch, ".");
    let mut follower = FollowProcess::start(&scratch, &["--from", "start"]);
    follower.expect_offsets(0..2);
    follower.run_while_suspended(|| {
        fs::remove_file(first).unwrap();
        Segment::new(0, 6, &[2]).write(&scratch, ".");
    });
    follower.expect_offsets(6..8);
    let (code, err) = follower.send_sigint_and_wait();
    assert!(code == Some(1) && err.contains("offsets 2 to 5 were deleted"), "{code:?} {err}");
}

#[test]
fn damage_in_a_sealed_segment_is_reported_even_without_a_batch_header() {
    let scratch = ScratchDir::new();
    let mut sealed = Segment::new(0, 0, &[2, 2]);
    sealed.bytes[..corelog_format::BATCH_HEADER_LEN].fill(0);
    let end = sealed.bytes.len();
    sealed.bytes.extend(b"garbage");
    sealed.write(&scratch, ".");
    Segment::new(0, 4, &[2]).write(&scratch, ".");
    let mut follower = FollowProcess::start(&scratch, &["--from", "start"]);
    follower.expect_offsets(2..6);
    let (code, err) = follower.send_sigint_and_wait();
    assert_eq!(code, Some(1));
    assert!([0, end].iter().all(|at| err.contains(&format!("damage at {at}:"))), "{err}");
}

#[test]
fn follow_restarts_at_offset_zero_after_a_purge() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    let old = Segment::new(0, 0, &[2, 2]);
    let mut active = ActiveSegment::create(&dir, 0);
    active.write_up_to(&old, old.bytes.len());
    let mut follower = FollowProcess::start(&dir, &["--from", "start"]);
    follower.expect_offsets(0..4);
    fs::remove_file(active.seal()).expect("removed");
    let new = Segment::new(0, 0, &[3]);
    let mut active = ActiveSegment::create(&dir, 0);
    active.write_up_to(&new, new.bytes.len());
    follower.expect_offsets(0..3);
    let (code, err) = follower.send_sigint_and_wait();
    assert!(code == Some(0) && err.contains("restarting at offset 0"), "{err}");
}

#[test]
fn persistent_damage_is_reported_and_skipped() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    let mut segment = Segment::new(0, 0, &[2, 2, 2]);
    segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
    let mut active = ActiveSegment::create(&dir, 0);
    active.write_up_to(&segment, segment.bytes.len());
    let mut follower = FollowProcess::start(&dir, &["--from", "start"]);
    follower.expect_offsets(0..2);
    follower.expect_offsets(4..6);
    let (code, err) = follower.send_sigint_and_wait();
    assert!(code == Some(1) && err.contains("damage at"), "{code:?} {err}");
}

/// `follow` must notice the closed pipe without waiting for another message to print.
#[test]
fn a_closed_pipe_ends_an_idle_follow() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    let segment = Segment::new(0, 0, &[2]);
    let mut active = ActiveSegment::create(&dir, 0);
    active.write_up_to(&segment, segment.bytes.len());
    let mut follower = FollowProcess::start(&dir, &["--from", "start"]);
    follower.expect_offsets(0..2);
    follower.wait_for_two_polls();
    assert!(follower.child.try_wait().expect("asked").is_none(), "an open pipe does not end it");
    drop(follower.stdout_reader.take());
    let status = until("it ends", || follower.child.try_wait().expect("asked"), Option::is_some);
    assert_eq!(status.and_then(|status| status.code()), Some(0));
}

#[test]
fn follow_output_matches_its_schemas() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    Segment::new(0, 0, &[2, 2]).write(&scratch, "partitions/0");
    let batches = run("follow --ndjson --from start --limit 2", &dir, 0).json_lines();
    let messages = run("follow --ndjson --from start --limit 2 --messages", &dir, 0).json_lines();
    assert_eq!((batches.len(), messages.len()), (2, 2));
    batches.iter().for_each(|line| assert_matches_schema(line, "follow-batch"));
    messages.iter().for_each(|line| assert_matches_schema(line, "follow-message"));
}

#[test]
fn follow_exits_at_its_limit_and_rejects_invalid_arguments() {
    let scratch = ScratchDir::new();
    let dir = scratch.join("partitions/0");
    Segment::new(0, 0, &[2, 2]).write(&scratch, "partitions/0");
    let output = run("follow --from 1 --limit 2 --messages", &dir, 0);
    assert_eq!(output.out.lines().count(), 2);
    assert_eq!(run("follow --from 0 --limit 0", &dir, 0).out, "");
    run("follow --from soon", &dir, 2);
    run("follow", &scratch.join("missing"), 2);
}

#[test]
fn following_a_topic_includes_newly_added_partitions() {
    let scratch = ScratchDir::new();
    let write =
        |id, base| Segment::new(id, base, &[2]).write(&scratch, &format!("partitions/{id}"));
    write(0, 0);
    write(1, 10);
    let mut follower = FollowProcess::start(&scratch, &["--from", "start"]);
    follower.expect_offsets(0..2);
    follower.expect_offsets(10..12);
    for (id, base) in [(1, 12), (2, 20), (0, 2)] {
        write(id, base);
        follower.expect_offsets(base..base + 2);
    }
    assert_eq!(follower.send_sigint_and_wait(), (Some(0), String::new()));
}

#[test]
fn follow_tolerates_a_segment_deleted_between_listing_and_opening() {
    let scratch = ScratchDir::new();
    let [first, _] = [0, 2].map(|base| Segment::new(0, base, &[2]).write(&scratch, "."));
    // The notices about these ignored files fill the stderr pipe, which blocks the program after it
    // has listed the directory.
    for number in 0..600 {
        scratch.write_file(&format!("{number:x<250}"), b"");
    }
    let mut follower = FollowProcess::start(&scratch, &["--from", "start", "--limit", "1"]);
    let mut notices = BufReader::new(follower.child.stderr.take().unwrap()).lines();
    notices.next();
    fs::remove_file(first).unwrap();
    let notices: Vec<_> = notices.map(Result::unwrap).collect();
    assert!(follower.child.wait().unwrap().success(), "{:?}", notices.last());
    assert!(follower.read_next_offset() <= 2);
}

#[test]
fn follow_ends_when_every_partition_has_passed_the_selected_range() {
    for range in ["--offset=0..4", "--time=..1700000000000003"] {
        let scratch = ScratchDir::new();
        let write = |id, segment: Segment| {
            segment.write(&scratch, &format!("partitions/{id}"));
        };
        for (id, batches) in [(0, &[2, 2, 2][..]), (1, &[2])] {
            let segment = Segment::new(id, 0, batches);
            let manifest = Segment::new(id, 0, &[]).manifest_with_mark_at(0);
            scratch.write_file(&format!("partitions/{id}/manifest"), &manifest);
            write(id, segment);
        }
        let mut follower = FollowProcess::start(&scratch, &["--from=start", range]);
        follower.expect_offsets(0..4);
        follower.expect_offsets(0..2);
        follower.wait_for_two_polls();
        follower.run_while_suspended(|| write(1, Segment::new(1, 0, &[2, 2, 2])));
        follower.expect_offsets(2..4);
        let status = until("it ends", || follower.child.try_wait().unwrap(), Option::is_some);
        assert_eq!(status.and_then(|status| status.code()), Some(0), "{range}");
    }
}
