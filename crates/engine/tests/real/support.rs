//! Shared test helpers: directories, small engines, distinguishable batches, and the comparison of
//! sent and stored batches.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use corelog::consumers::ConsumerKey;
use corelog::internal::{ControlError, Unavailable};
use corelog::stats::EngineStats;
use corelog::{
    Ack, Appended, BatchBuilder, Client, Engine, EngineBuilder, Limits, Message, PartitionId, Poll,
    Records, TopicConfig,
};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, Expect, Step, scan, segment_file_name};
use corelog_testkit::wait::until;

use crate::chosen;

/// The partition that most tests use.
pub(crate) const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
/// The origin timestamp of all test messages.
const ORIGIN_TIMESTAMP_US: u64 = 1_700_000_000_000_000;

/// Returns the id of the given partition of the first topic.
pub(crate) const fn nth_partition(partition: u32) -> PartitionId {
    PartitionId::new(0, 0, partition)
}

/// Returns a path for the test's own directory, on the file system of the build. The directory does
/// not exist yet.
pub(crate) fn fresh_dir(name: &str) -> PathBuf {
    let base = Path::new(env!("CARGO_TARGET_TMPDIR")).join("engine");
    let dir = corelog_testkit::per_process_dir::process_dir(&base).join(name);
    assert!(!dir.exists(), "two tests share the name {name}");
    dir
}

/// The environment variable that passes the test directory to a process started by
/// [`child_test_command`].
const CHILD_TEST_DIR_ENV_VAR: &str = "CORELOG_TEST_CHILD_DIR";

/// Returns the test directory if this is a child process.
pub(crate) fn test_dir_if_child_process() -> Option<PathBuf> {
    std::env::var_os(CHILD_TEST_DIR_ENV_VAR).map(PathBuf::from)
}

/// Returns `module::function`, after which the test harness names the test's thread.
pub(crate) fn test_name() -> String {
    std::thread::current().name().expect("this is a test's own thread").to_owned()
}

/// Returns a command that runs the test `name` (`module::function`) on `dir` in a child process.
/// `wrapper` is a command prefix, such as `prlimit` with its arguments.
pub(crate) fn child_test_command(name: &str, wrapper: &[&str], dir: &Path) -> Command {
    let binary = std::env::current_exe().expect("it runs");
    let binary = binary.to_str().expect("UTF-8");
    let words = [wrapper, &[binary, name, "--exact", "--nocapture"]].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env(CHILD_TEST_DIR_ENV_VAR, dir);
    command
}

/// In the parent, runs the current test again with [`child_test_command`] and returns `None`. In the
/// child, returns the test directory.
pub(crate) fn rerun_in_child(wrapper: &[&str]) -> Option<PathBuf> {
    if let Some(dir) = test_dir_if_child_process() {
        return Some(dir);
    }
    let name = test_name();
    let (_, test) = name.split_once("::").expect("the module, then the function");
    let child =
        child_test_command(&name, wrapper, &fresh_dir(test)).output().expect("it can be started");
    let stderr = String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success(), "{stderr}");
    assert!(String::from_utf8_lossy(&child.stdout).contains("1 passed"), "it ran: {stderr}");
    None
}

/// Returns a field of `/proc/self/status`, such as `VmRSS:`, in KiB.
pub(crate) fn process_status_kib(field: &str) -> usize {
    let status = fs::read_to_string("/proc/self/status").expect("proc is mounted");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("it is listed");
    line.split_whitespace().next().expect("a number").parse().expect("in kB")
}

/// Returns the paths that the process `pid`, or `self`, has open.
pub(crate) fn open_files_of(pid: impl std::fmt::Display) -> impl Iterator<Item = PathBuf> {
    let numbers = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").flatten();
    numbers.filter_map(|number| fs::read_link(number.path()).ok())
}

/// Returns small limits, because several engines run at once in a test binary.
pub(crate) fn small_limits() -> Limits {
    Limits {
        registered_bytes: 1 << 20,
        write_bytes: 16 << 20,
        read_bytes: 136 << 20,
        cache_bytes: 4 << 20,
        lease_bytes: 4 << 20,
        leases: 256,
        file_threads: 1,
        active_files: 64,
        openings: 8,
        ..Limits::default()
    }
}

pub(crate) fn builder(dir: &Path, shards: usize) -> EngineBuilder {
    let builder = Engine::builder(dir).runtime(chosen::runtime_under_test());
    // Many tests inspect a failed partition, and then reopen it.
    builder.shards(shards).reopen_automatically(false).pin(false).limits(small_limits())
}

/// Opens an engine on a fresh directory, and creates topic 0 of stream 0.
pub(crate) fn open_with_topic(dir: &Path, shards: usize, config: TopicConfig) -> (Engine, Client) {
    open_and_create_topic(builder(dir, shards), config)
}

/// Opens an engine on a directory without a catalog, after rebuilding one that lists the segments
/// in the directory of `PARTITION`.
pub(crate) fn open_and_adopt_segments(dir: &Path) -> (Engine, Client) {
    corelog::internal::rebuild_catalog(dir, TopicConfig::default())
        .expect("the directory is closed");
    open_engine(builder(dir, 1))
}

#[track_caller]
pub(crate) fn open_engine(builder: EngineBuilder) -> (Engine, Client) {
    let engine = builder.open().expect("the directory opens");
    let client = engine.client();
    (engine, client)
}

#[track_caller]
pub(crate) fn open_and_create_topic(
    builder: EngineBuilder,
    config: TopicConfig,
) -> (Engine, Client) {
    let (engine, client) = open_engine(builder);
    create_topic(&client, config);
    (engine, client)
}

/// Creates the next topic of stream 0, and the stream itself if it is missing.
pub(crate) fn create_topic(client: &Client, config: TopicConfig) {
    let catalog = client.catalog();
    if catalog.stream(0).is_none() {
        catalog.create_stream("only").wait().expect("it is the first");
    }
    let name = catalog.topics(0).expect("it is there").len().to_string();
    catalog.create_topic(0, &name, config).wait().expect("the topic is new");
}

/// Changes one option of a topic in stream 0, as a broker's client does.
pub(crate) fn update_option(client: &Client, topic: u32, key: &str, value: &str) {
    let name = client.catalog().topic(0, topic).expect("it is there").name;
    let mut patch = corelog_format::OptionsBuilder::new();
    patch.push(key, corelog::HeaderValue::String(value)).expect("it fits");
    client.catalog().update_topic(0, topic, &name, &patch.block()).wait().expect("it may change");
}

/// Opens a directory, and asserts that it was closed cleanly.
pub(crate) fn reopen_and_assert_clean_shutdown(dir: &Path, shards: usize) -> (Engine, Client) {
    let (engine, client) = open_engine(builder(dir, shards));
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
    (engine, client)
}

/// Returns a topic configuration with the smallest segment size.
pub(crate) fn small_segments_config() -> TopicConfig {
    TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() }
}

/// Like [`small_segments_config`], with the given number of partitions.
pub(crate) fn small_partitions(partitions: u32) -> TopicConfig {
    TopicConfig { partitions, ..small_segments_config() }
}

/// The default configuration, with the given number of partitions.
pub(crate) fn default_partitions(partitions: u32) -> TopicConfig {
    TopicConfig { partitions, ..TopicConfig::default() }
}

/// Builds a batch of `count` messages. Each payload holds `tag` and the message's number, padded to
/// `len` bytes.
pub(crate) fn tagged_batch(tag: u64, count: u32, len: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    for number in 0..count {
        let mut payload = format!("{tag}/{number}/").into_bytes();
        payload.resize(len.max(payload.len()), b'.');
        let id = u128::from(tag) << 32 | u128::from(number);
        let message = Message::new(&payload).id(id).origin_timestamp(ORIGIN_TIMESTAMP_US);
        builder.push(message).expect("small messages fit");
    }
    builder.finish().expect("there is a message").into()
}

/// A batch that was sent, and its acknowledgement.
#[derive(Debug, Clone)]
pub(crate) struct SentBatch {
    pub(crate) bytes: Bytes,
    pub(crate) acknowledgement: Appended,
}

#[track_caller]
pub(crate) fn send_batch(client: &Client, id: PartitionId, bytes: Bytes, ack: Ack) -> SentBatch {
    let acknowledgement = client.append(id, bytes.clone(), ack).wait().expect("it is stored");
    SentBatch { bytes, acknowledgement }
}

/// Appends a [`tagged_batch`] of one message.
#[track_caller]
pub(crate) fn append_one(
    client: &Client,
    id: PartitionId,
    tag: u64,
    len: usize,
    ack: Ack,
) -> Appended {
    send_batch(client, id, tagged_batch(tag, 1, len), ack).acknowledgement
}

/// Calls [`append_one`] with each of `tags`.
#[track_caller]
pub(crate) fn append_each(
    client: &Client,
    id: PartitionId,
    tags: std::ops::Range<u64>,
    len: usize,
    ack: Ack,
) {
    for tag in tags {
        append_one(client, id, tag, len, ack);
    }
}

#[track_caller]
pub(crate) fn polled(client: &Client, id: PartitionId, poll: Poll) -> Records {
    client.poll(id, poll).wait().expect("it is served")
}

/// Returns the bytes of each batch of a log that begins at offset 0.
pub(crate) fn read_all(client: &Client, id: PartitionId) -> Vec<Vec<u8>> {
    poll_to_end(client, id, 0, 1 << 20)
}

/// Asserts that the log holds exactly the batches that were `sent`.
pub(crate) fn assert_stored(client: &Client, id: PartitionId, sent: &[SentBatch]) {
    assert_same_batches(id, sent, &read_all(client, id));
}

/// Polls from `offset` to the end of the log, and returns the bytes of each batch.
pub(crate) fn poll_to_end(
    client: &Client,
    id: PartitionId,
    offset: u64,
    max_bytes_per_poll: usize,
) -> Vec<Vec<u8>> {
    let mut stored = Vec::new();
    let mut next = offset;
    loop {
        let records = client.poll(id, Poll::offset(next).max_bytes(max_bytes_per_poll)).wait();
        let records = records.expect("what was appended can be polled");
        if records.is_empty() {
            return stored;
        }
        assert_eq!(records.first_offset(), Some(next), "no gap");
        next = records.next_offset();
        stored.extend(verified_batches(&records));
    }
}

/// Verifies the batches in `records`, and returns their bytes.
pub(crate) fn verified_batches(records: &Records) -> Vec<Vec<u8>> {
    let bytes = |batch: Result<corelog_shard::RecordBatch<'_>, _>| {
        let batch = batch.expect("a served batch has a header");
        batch.verify().expect("a served batch is whole");
        batch.bytes().to_vec()
    };
    records.batches().map(bytes).collect()
}

/// Asserts that `stored` equals `sent`. The header fields that the shard assigns must match the
/// acknowledgement instead.
pub(crate) fn assert_same_batches(id: PartitionId, sent: &[SentBatch], stored: &[Vec<u8>]) {
    assert_eq!(stored.len(), sent.len(), "batches");
    for (number, (sent, stored)) in sent.iter().zip(stored).enumerate() {
        assert!(sent.bytes[BATCH_HEADER_LEN..] == stored[BATCH_HEADER_LEN..], "batch {number}");
        let header = BatchHeader::parse(stored).expect("it was verified");
        let sent_header = BatchHeader::parse(&sent.bytes).expect("it was admitted");
        let Appended { base_offset, base_timestamp, message_count } = sent.acknowledgement;
        let want = BatchHeader {
            partition_id: u64::from(id.partition),
            base_offset,
            base_timestamp,
            message_count,
            batch_checksum: header.batch_checksum,
            ..sent_header
        };
        assert_eq!(header, want, "batch {number}");
    }
}

/// Returns the sorted names in `dir` that end with `ending`.
pub(crate) fn file_names(dir: &Path, ending: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("the directory is there");
    let name = |entry: std::io::Result<fs::DirEntry>| {
        entry.expect("an entry").file_name().into_string().expect("our names are ASCII")
    };
    let mut names: Vec<_> = entries.map(name).filter(|name| name.ends_with(ending)).collect();
    names.sort();
    names
}

pub(crate) fn partition_dir(dir: &Path, id: PartitionId) -> PathBuf {
    let PartitionId { stream, topic, partition } = id;
    dir.join(format!("streams/{stream}/topics/{topic}/partitions/{partition}"))
}

pub(crate) fn segment_path(dir: &Path, id: PartitionId, first_offset: u64) -> PathBuf {
    partition_dir(dir, id).join(segment_file_name(first_offset))
}

pub(crate) fn segment_count(dir: &Path, id: PartitionId) -> usize {
    file_names(&partition_dir(dir, id), ".log").len()
}

/// Returns the batches in the segment files of a closed log, and asserts that the files hold nothing
/// else.
pub(crate) fn batches_in_closed_segments(dir: &Path, id: PartitionId) -> Vec<Vec<u8>> {
    let dir = partition_dir(dir, id);
    let mut found = Vec::new();
    let mut next_offset = Some(0);
    for log in file_names(&dir, ".log") {
        let bytes = fs::read(dir.join(&log)).expect("it can be read");
        let expect =
            Expect { partition_id: Some(id.partition.into()), next_offset, ..Expect::default() };
        let mut end = 0;
        for step in scan(&bytes, 0, expect) {
            match step {
                Step::Batch { at, batch, .. } => {
                    end = at + batch.bytes().len() as u64;
                    next_offset = batch.header().end_offset();
                    found.push(batch.bytes().to_vec());
                }
                Step::End { at } => assert_eq!(at, bytes.len() as u64, "{id}: {log}"),
                other => panic!("{id}: {log}: {other:?}"),
            }
        }
        assert_eq!(end, bytes.len() as u64, "{id}: {log} ends with its last batch");
    }
    found
}

/// Damages a file by writing `bytes` at the position `at`.
pub(crate) fn overwrite(path: &Path, at: u64, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(path).expect("it is there");
    file.write_all_at(bytes, at).and_then(|()| file.sync_all()).expect("it can be written");
}

/// Copies a directory that nothing changes meanwhile. It adds to `to`, if that exists.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the target is writable");
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().expect("it runs").success());
}

/// Waits until the trash of `dir` has at most `max_entries` entries. The engine must be open,
/// because it empties the trash in the background.
#[track_caller]
pub(crate) fn wait_for_trash_to_shrink_to(dir: &Path, max_entries: usize) {
    let trash = dir.join("trash");
    let entries = || if trash.exists() { file_names(&trash, "") } else { Vec::new() };
    until("the trash is emptied", entries, |entries| entries.len() <= max_entries);
}

/// Waits until `accept` holds for the number of segments of `id`.
#[track_caller]
pub(crate) fn wait_for_segment_count(dir: &Path, id: PartitionId, accept: impl Fn(usize) -> bool) {
    let logs = || file_names(&partition_dir(dir, id), ".log");
    until("a number of segments", logs, |logs| accept(logs.len()));
}

/// Waits until `expected_panics` tasks have panicked and no request, task or lease is left.
#[track_caller]
pub(crate) fn wait_until_idle(client: &Client, expected_panics: u64) -> EngineStats {
    let is_idle = |stats: &Result<EngineStats, ControlError>| match stats {
        Ok(stats) => {
            let is_busy = stats.shards.iter().any(|shard| {
                shard.appends_in_flight + shard.polls_in_flight + shard.tasks + shard.mailbox > 0
            });
            !is_busy
                && stats.memory.iter().all(|memory| memory.leases == 0)
                && stats.panics >= expected_panics
        }
        Err(ControlError::Unavailable(Unavailable::Busy)) => false,
        Err(error) => panic!("the shards live: {error}"),
    };
    until("idle shards", || client.stats().wait(), is_idle).expect("it was accepted")
}

/// Waits until a retention pass of the only shard has finished with every topic of stream 0.
///
/// A pass visits partitions in the order of their ids, so this function adds a sentinel partition
/// with the highest id. The sentinel exceeds its size limit, but an unread message blocks its
/// retention. Its statistics show that as `retention_hold` only once a pass has reached it.
#[track_caller]
pub(crate) fn wait_for_retention_pass(client: &Client) {
    let last =
        PartitionId::new(0, client.catalog().topics(0).expect("it is there").len() as u32, 0);
    let message_expiry = Some(Duration::from_secs(3_600));
    let max_topic_size = Some(1 << 20);
    create_topic(client, TopicConfig { message_expiry, max_topic_size, ..small_segments_config() });
    let append = |len| append_one(client, last, 0, len, Ack::Written);
    append(10);
    let reader = ConsumerKey::numbered(1);
    client.store_offset(last, reader, 0, Ack::Appended).wait().expect("it is there");
    (0..3).for_each(|_| _ = append(1 << 20));
    let stats = || {
        let partitions = client.stats().wait().expect("it is open").shards.remove(0).partitions;
        partitions.into_iter().find(|(id, _)| *id == last).expect("it is on the only shard").1
    };
    until("a retention pass", stats, |stats| stats.retention_hold.is_some());
}

/// Blocks a shard's thread until the result is dropped.
pub(crate) fn block_shard(engine: &Engine, shard: usize) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    let (begin, begun) = mpsc::channel();
    drop(engine.run_on_shard(shard, move |_| async move {
        begin.send(()).expect("the caller waits");
        let _ = released.recv();
    }));
    begun.recv().expect("the task runs");
    release
}
