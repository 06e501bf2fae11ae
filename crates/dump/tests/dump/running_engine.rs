//! Runs every read command while a real engine appends, rolls segments and applies retention. Files
//! grow, are truncated when sealed and are deleted, and no command may fail because of that.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, TopicConfig};
use corelog_testkit::sample_or_full_size;
use corelog_testkit::wait::until;

use crate::diff::{GAPPED_LOG_END_OFFSET, store_manifest};
use crate::support::{ScratchDir, Segment, dump, dump_command};

const SEGMENT_BYTES: u64 = 1 << 20;
/// Retention deletes the oldest segment once the topic is larger than six segments.
const TOPIC_RETENTION_BYTES: u64 = 6 * SEGMENT_BYTES;
/// About seventy single-message batches of this size fill a segment.
const PAYLOAD_BYTES: usize = 15_000;

/// Appends until `stop` is set, and returns the number of messages.
fn append_until_stopped(client: &Client, stop: &AtomicBool) -> u64 {
    let partition = PartitionId::new(0, 0, 0);
    let mut batch = BatchBuilder::new();
    let mut messages = 0;
    while !stop.load(Ordering::Relaxed) {
        batch.push(Message::new(&[messages as u8 | 1; PAYLOAD_BYTES])).expect("fits");
        let bytes = batch.finish().expect("a batch");
        client.append(partition, bytes, Ack::Written).wait().expect("appended");
        messages += 1;
    }
    messages
}

fn open_engine(dir: &Path) -> Engine {
    let engine = Engine::builder(dir).shards(1).pin(false).open().expect("opened");
    let catalog = engine.client().catalog();
    let config = TopicConfig {
        segment_bytes: SEGMENT_BYTES,
        max_topic_size: Some(TOPIC_RETENTION_BYTES),
        preallocate_segments: true,
        ..TopicConfig::default()
    };
    catalog.create_stream("s").wait().expect("a stream");
    catalog.create_topic("s", "t", config).wait().expect("a topic");
    engine
}

#[test]
fn no_command_fails_while_an_engine_rolls_segments() {
    let scratch = ScratchDir::new();
    let engine = open_engine(&scratch);
    let client = engine.client();
    let dir = scratch.join("streams/0/topics/0/partitions/0");
    let dir = dir.to_str().expect("UTF-8");
    let commands = [
        &["ls", dir][..],
        &["show", dir],
        &["show", "--reverse", dir],
        &["show", "--reverse", dir, dir],
        &["show", "--messages", "--payload", "none", dir],
        &["stats", "--json", dir],
        &["extract", "--format", "ndjson", "--payload", "none", dir],
        &["extract", "--pipe", "cat >/dev/null", dir],
        &["verify", dir],
        &["index", "check", dir],
        &["diff", dir, dir],
        &["--direct", "show", dir],
        &["--no-mmap", "ls", dir],
    ];
    let stop = AtomicBool::new(false);
    let mut runs = 0;
    let mut failed = BTreeMap::new();
    let messages = std::thread::scope(|scope| {
        let appender = scope.spawn(|| append_until_stopped(&client, &stop));
        let rolls = || dump(["ls", "--wide", dir]).out.matches(".log").count() as u64;
        until("three segments", rolls, |segments| *segments >= 3);
        let first = newest_segment_offset(dir);
        let rolls = sample_or_full_size(24, 60);
        while newest_segment_offset(dir) < first + rolls * SEGMENT_BYTES / PAYLOAD_BYTES as u64 {
            for command in commands {
                let output = dump(command);
                runs += 1;
                // Exit code 1 is allowed here: the logs grow while `diff` compares them, and an
                // index lags behind its log.
                let is_acceptable = match command[0] {
                    "diff" => {
                        output.exit_code < Some(2) || output.err.contains("run the command again")
                    }
                    "index" => output.exit_code < Some(2),
                    // Retention may overtake a reader, which must then report the deleted offsets
                    // and nothing else.
                    _ if output.exit_code == Some(1)
                        && !["ls", "verify"].iter().any(|it| command.contains(it)) =>
                    {
                        let is_deletion = |line: &str| line.contains("were deleted before they");
                        let is_notice = |line: &str| {
                            line.contains(": ignored, ") || line.ends_with("after it was listed")
                        };
                        output.err.lines().any(is_deletion)
                            && output.err.lines().all(|it| is_deletion(it) || is_notice(it))
                    }
                    _ => output.exit_code == Some(0),
                };
                if !is_acceptable {
                    failed.entry(command.join(" ")).or_insert(output);
                }
            }
        }
        stop.store(true, Ordering::Relaxed);
        appender.join().expect("it appends")
    });
    assert!(failed.is_empty(), "{runs} runs, {messages} messages: {failed:#?}");
    engine.close_blocking().expect("closed");
}

#[test]
fn topics_that_are_created_purged_and_deleted_meanwhile_are_no_faults() {
    let scratch = ScratchDir::new();
    let engine = open_engine(&scratch);
    let catalog = engine.client().catalog();
    for _ in 0..sample_or_full_size(20, 300) {
        let output = std::thread::scope(|scope| {
            let verify = scope.spawn(|| dump([Path::new("verify"), &scratch]));
            while !verify.is_finished() {
                catalog.create_topic("s", "brief", TopicConfig::default()).wait().unwrap();
                catalog.purge_topic("s", "brief").wait().unwrap();
                catalog.delete_topic("s", "brief").wait().unwrap();
            }
            verify.join().unwrap()
        });
        assert!(!output.out.contains("corrupt"), "{output:?}");
    }
}

/// The first offset of the newest segment.
fn newest_segment_offset(dir: &str) -> u64 {
    let names = std::fs::read_dir(dir).expect("listed").flatten().map(|entry| entry.file_name());
    let offset = |name: std::ffi::OsString| -> Option<u64> {
        name.to_str()?.strip_suffix(".log")?.parse().ok()
    };
    names.filter_map(offset).max().unwrap_or(0)
}

#[test]
fn partitions_that_are_deleted_during_verification_are_not_damage() {
    let scratch = ScratchDir::new();
    let topics = scratch.join("topics");
    // The reports for these partitions exceed the command's output buffer, so it blocks on the
    // unread pipe between two partitions.
    for dir in (0..6).map(|id| topics.join(format!("{id}/partitions/0"))) {
        std::fs::create_dir_all(&dir).unwrap();
        for base in 0..GAPPED_LOG_END_OFFSET {
            let bytes = Segment::new(0, base, &[1]).bytes;
            std::fs::write(dir.join(format!("{base:020}.log")), bytes).unwrap();
        }
        store_manifest(&dir, 1, 0, 0);
    }
    let (mut reader, writer) = std::io::pipe().unwrap();
    rustix::pipe::fcntl_setpipe_size(&writer, 4096).unwrap();
    let log = scratch.join("stderr");
    let mut child = dump_command()
        .args(["verify", "--jobs", "1"])
        .arg(&topics)
        .stdout(writer)
        .stderr(std::fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    until("the first report", || rustix::io::ioctl_fionread(&reader).unwrap(), |len| *len > 0);
    std::fs::rename(&topics, scratch.join("trash")).unwrap();
    std::io::copy(&mut reader, &mut std::io::sink()).unwrap();
    let status = child.wait().unwrap();
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(status.success(), "{text}");
    assert!(
        text.contains("5/partitions/0: not verified; it was just created, purged or deleted"),
        "{text}"
    );
}
