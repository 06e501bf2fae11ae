//! Shared test helpers: a partition on the simulated disk, and a model of its expected contents.
#![allow(dead_code, unreachable_pub, unused_imports, reason = "each test binary uses its part")]

mod append_history;
mod damaged_reads;
mod files;
pub mod recovery_cases;
mod simulation;

use std::cell::RefCell;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_format::{Batch, BatchBuilder, BatchHeader, Message, UnverifiedBatch};
use corelog_storage::{
    AdmittedBatch, AppendResponder, ConsumerKey, OpenError, OpenReport, Partition, Policy,
    PollQuery,
};

pub use self::append_history::*;
pub use self::damaged_reads::*;
pub use self::files::*;
pub use self::simulation::*;

// What nearly every test needs.
pub use bytes::Bytes;
pub use corelog_io::sim::{Fault, Rng, Sim, SimPlatform, errno};
pub use corelog_io::{Clock, IoOp, Platform, Spawn};
pub use corelog_storage::{
    Ack, AppendError, Appended, From, Location, LogConfig, PollError, Shared, SharedLimits,
};
pub use std::time::Duration;

/// All tests use this type, because a partition is compiled again for each type of reply.
pub type Log = Partition<SimPlatform, AppendReply>;

/// A slot that receives the result of an append, for the test to inspect.
#[derive(Clone, Default)]
pub struct AppendReply {
    result: Rc<RefCell<Option<Result<Appended, AppendError>>>>,
    panics: bool,
}

impl AppendResponder for AppendReply {
    fn respond(self, result: Result<Appended, AppendError>) {
        assert!(!self.panics, "an answer that panics");
        let before = self.result.borrow_mut().replace(result);
        assert!(before.is_none(), "replied twice");
    }
}

impl AppendReply {
    /// A slot that panics when it receives its result.
    pub fn panicking() -> AppendReply {
        AppendReply { panics: true, ..AppendReply::default() }
    }

    pub fn get(&self) -> Option<Result<Appended, AppendError>> {
        self.result.borrow().clone()
    }

    pub fn ok(&self) -> Option<Appended> {
        self.get().and_then(Result::ok)
    }
}

pub const PARTITION_ID: u32 = 7;

pub fn default_location() -> Location {
    Location {
        root: PathBuf::from("/"),
        dir: PathBuf::from("/streams/1/topics/2/partitions/7"),
        partition_id: PARTITION_ID,
        incarnation: 3,
    }
}

/// The location of one of several partitions of a shard.
pub fn partition_location(number: usize) -> Location {
    let dir = default_location().dir.with_file_name(number.to_string());
    Location { dir, ..default_location() }
}

pub fn dense_index_config() -> LogConfig {
    LogConfig { index_step: 4096, ..small_segment_config() }
}

pub fn small_segment_config() -> LogConfig {
    LogConfig { segment_bytes: 1 << 20, index_step: 16 << 10, ..LogConfig::default() }
}

pub async fn try_open(
    platform: &SimPlatform,
    config: LogConfig,
) -> Result<(Log, OpenReport), OpenError> {
    open_with_limits(platform, config, SharedLimits::default()).await
}

pub async fn open_with_limits(
    platform: &SimPlatform,
    config: LogConfig,
    limits: SharedLimits,
) -> Result<(Log, OpenReport), OpenError> {
    Log::open(Shared::new(platform.clone(), limits), default_location(), config).await
}

pub async fn open(platform: &SimPlatform, config: LogConfig) -> Log {
    try_open(platform, config).await.expect("the partition opens").0
}

pub async fn open_limited(platform: &SimPlatform, config: LogConfig, limits: SharedLimits) -> Log {
    open_with_limits(platform, config, limits).await.expect("the partition opens").0
}

/// Opens a log whose written batches do not stay in memory.
pub async fn open_uncached(platform: &SimPlatform, config: LogConfig) -> Log {
    open_limited(platform, config, SharedLimits { cache_bytes: 0, ..SharedLimits::default() }).await
}

pub fn default_shared(sim: &Sim) -> Shared<SimPlatform> {
    Shared::new(sim.platform().clone(), SharedLimits::default())
}

pub async fn open_at(shared: &Shared<SimPlatform>, location: Location, config: LogConfig) -> Log {
    Log::open(shared.clone(), location, config).await.expect("the partition opens").0
}

pub async fn open_with_shared(sim: &Sim, config: LogConfig) -> (Log, Shared<SimPlatform>) {
    let shared = default_shared(sim);
    (open_at(&shared, default_location(), config).await, shared)
}

/// Opens `count` partitions, each at its [`partition_location`].
pub async fn open_partitions(
    shared: &Shared<SimPlatform>,
    count: usize,
    config: &LogConfig,
) -> Vec<Log> {
    let mut logs = Vec::new();
    for number in 0..count {
        logs.push(open_at(shared, partition_location(number), config.clone()).await);
    }
    logs
}

pub async fn flush_all(logs: &[Log], ack: Ack) {
    for log in logs {
        log.flush(ack).await.unwrap();
    }
}

pub async fn close_all(logs: &[Log]) {
    for log in logs {
        log.close().await.unwrap();
    }
}

/// Sets the default policy, with `change` applied to it.
pub fn set_policy_with(log: &Log, change: impl FnOnce(&mut Policy)) {
    let mut policy = Policy::default();
    change(&mut policy);
    log.set_policy(policy);
}

/// Builds a producer's batch of one message.
pub fn batch_of(message: Message<'_>) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(message).unwrap();
    builder.finish().unwrap().into()
}

/// Returns a batch of one message with the given offset and timestamp, as a server stores it.
pub fn stored_batch(offset: u64, time: u64, tag: u64) -> Bytes {
    stamp_batch_header(&batch(tag, &[100]), PARTITION_ID, offset, time)
}

/// Returns a header of this partition that belongs to no batch.
pub fn forged_header(base_offset: u64, batch_length: u64) -> BatchHeader {
    BatchHeader {
        partition_id: u64::from(PARTITION_ID),
        base_offset,
        base_timestamp: 1,
        origin_timestamp: 1,
        batch_length,
        batch_checksum: 1,
        message_count: 1,
    }
}

/// Returns the result of the append that stored the batch with this header.
pub fn appended_of(header: &BatchHeader) -> Appended {
    let BatchHeader { base_offset, base_timestamp, message_count, .. } = *header;
    Appended { base_offset, base_timestamp, message_count }
}

/// Builds a producer's batch with one message per payload size. `tag` seeds the contents.
pub fn batch(tag: u64, payload_sizes: &[usize]) -> Bytes {
    let mut builder = BatchBuilder::new();
    let mut rng = Rng::new(tag);
    for (i, len) in payload_sizes.iter().enumerate() {
        let mut payload = vec![0; *len];
        rng.fill(&mut payload);
        let message = Message::new(&payload)
            .id(u128::from(tag) << 32 | i as u128)
            .origin_timestamp(1_000 + i as u64);
        builder.push(message).unwrap();
    }
    builder.finish().unwrap().into()
}

pub fn random_batch(rng: &mut Rng, bytes_max: u64) -> Bytes {
    let count = rng.between(1, 8) as usize;
    let each = (bytes_max / count as u64).max(1);
    let sizes: Vec<usize> = (0..count).map(|_| rng.below(each) as usize).collect();
    batch(rng.next_u64(), &sizes)
}

pub fn append(log: &Log, bytes: &Bytes, ack: Ack) -> AppendReply {
    let reply = AppendReply::default();
    log.append(AdmittedBatch::admit(bytes.clone()).unwrap(), ack, reply.clone());
    reply
}

/// Appends a batch and waits until it and all earlier batches have reached `ack`.
pub async fn append_and_flush(log: &Log, bytes: &Bytes, ack: Ack) -> Appended {
    let reply = append(log, bytes, ack);
    log.flush(ack).await.unwrap();
    reply.get().expect("a flush covers what was appended before it").unwrap()
}

/// Appends one durable message of `len` bytes, and returns its offset.
pub async fn append_one(log: &Log, tag: u64, len: usize) -> u64 {
    append_and_flush(log, &batch(tag, &[len]), Ack::Durable).await.base_offset
}

/// Appends one batch per tag, one after the other, and returns a model of them.
pub async fn append_batches(log: &Log, tags: Range<u64>, sizes: &[usize], ack: Ack) -> LogModel {
    let mut model = LogModel::default();
    model.append_batches(log, tags, sizes, ack).await;
    model
}

/// Appends one batch of one message per payload size, and returns a model of them.
pub async fn append_sizes(log: &Log, payload_sizes: &[usize], ack: Ack) -> LogModel {
    let mut model = LogModel::default();
    for (tag, len) in (0..).zip(payload_sizes) {
        model.append(log, batch(tag, &[*len]), ack).await;
    }
    model
}

pub fn query(from: From, max_messages: u32, max_bytes: usize) -> PollQuery {
    PollQuery::new(from, max_messages, max_bytes)
}

/// Polls the log and concatenates the returned byte slices into one buffer.
pub async fn poll(
    log: &Log,
    from: From,
    messages: u32,
    bytes: usize,
) -> Result<PollResult, PollError> {
    let polled = log.poll(query(from, messages, bytes)).await?;
    let mut joined = Vec::new();
    polled.pieces.iter().for_each(|piece| joined.extend_from_slice(piece.as_ref()));
    Ok(PollResult {
        bytes: joined,
        message_count: polled.messages,
        next_offset: polled.next_offset,
    })
}

/// Polls one message, which must not fail.
pub async fn poll_one(log: &Log, from: From) -> PollResult {
    poll(log, from, 1, 1).await.unwrap()
}

/// Asserts that polls from the beginning return exactly the messages at `offsets`, and that the log
/// reports the same start.
pub async fn assert_visible_offsets(log: &Log, offsets: std::ops::Range<u64>) {
    let mut from = From::First;
    let mut served = Vec::new();
    loop {
        let polled = log.poll(query(from, u32::MAX, 1 << 20)).await.unwrap();
        let Some(first) = polled.first_offset else { break };
        served.extend(first..polled.next_offset);
        from = From::Offset(polled.next_offset);
    }
    assert_eq!(served, Vec::from_iter(offsets.clone()));
    assert_eq!(log.visible_watermarks().start(), offsets.start);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PollResult {
    pub bytes: Vec<u8>,
    pub message_count: u32,
    pub next_offset: u64,
}

impl PollResult {
    /// Returns the polled batches, each fully verified.
    pub fn batches(&self) -> Vec<Batch<'_>> {
        let mut rest = &self.bytes[..];
        let mut batches = Vec::new();
        while !rest.is_empty() {
            let (batch, remainder) = UnverifiedBatch::split_first(rest).unwrap();
            batches.push(batch.verify().unwrap());
            rest = remainder;
        }
        batches
    }
}

/// The expected contents of a log: the appended batches, in order.
#[derive(Default, Clone)]
pub struct LogModel {
    /// Each batch as the producer sent it, with its append result.
    pub batches: Vec<(Bytes, Appended)>,
}

impl LogModel {
    pub fn push(&mut self, bytes: Bytes, appended: Appended) {
        self.batches.push((bytes, appended));
    }

    /// Appends a batch to the log and to the model, as [`append_and_flush`] does.
    pub async fn append(&mut self, log: &Log, bytes: Bytes, ack: Ack) -> Appended {
        let appended = append_and_flush(log, &bytes, ack).await;
        self.push(bytes, appended);
        appended
    }

    /// Appends one batch per tag, with one message per payload size.
    pub async fn append_batches(&mut self, log: &Log, tags: Range<u64>, sizes: &[usize], ack: Ack) {
        for tag in tags {
            self.append(log, batch(tag, sizes), ack).await;
        }
    }

    /// Appends `count` durable batches of one message. 18 of them fill a small segment.
    pub async fn fill(&mut self, log: &Log, count: u64) {
        let first = self.end_offset();
        self.append_batches(log, first..first + count, &[60_000], Ack::Durable).await;
    }

    /// Asserts that each polled batch equals the model's batch at its offset.
    pub fn assert_contains(&self, got: &PollResult) {
        for served in got.batches() {
            let at = self.batches.partition_point(|(_, it)| it.base_offset < served.first_offset());
            let (bytes, appended) = &self.batches[at];
            assert_same_batch(&served, bytes, *appended);
        }
    }

    pub fn end_offset(&self) -> u64 {
        self.batches.last().map_or(0, |(_, a)| a.base_offset + u64::from(a.message_count))
    }

    pub fn base_offsets(&self) -> Vec<u64> {
        self.batches.iter().map(|(_, appended)| appended.base_offset).collect()
    }

    /// Adds the batches that the log holds beyond the model's end. Their appends were never
    /// acknowledged.
    pub async fn add_unacknowledged_batches(&mut self, log: &Log) {
        while self.end_offset() < log.watermarks().appended() {
            let got = poll(log, From::Offset(self.end_offset()), 1, 1).await.unwrap();
            let appended = appended_of(got.batches()[0].header());
            self.push(got.bytes.into(), appended);
        }
    }

    /// Reads all of the model's batches from the log, in polls with random size limits, and
    /// compares every byte.
    pub async fn assert_matches(&self, log: &Log, rng: &mut Rng) {
        let mut next = self.batches.first().map_or(0, |(_, a)| a.base_offset);
        let mut batches = self.batches.iter();
        while next < self.end_offset() {
            let max = rng.between(1, 300_000) as usize;
            let got = poll(log, From::Offset(next), u32::MAX, max).await.unwrap();
            assert!(got.message_count > 0, "a poll below the end serves something");
            for served in got.batches() {
                let (bytes, appended) = batches.next().expect("nothing that was not appended");
                assert_same_batch(&served, bytes, *appended);
            }
            next = got.next_offset;
        }
        assert!(batches.next().is_none(), "nothing is missing");
    }
}

/// Returns a producer's batch as a server stores it: with the given partition id, base offset and
/// base timestamp in its header, and an updated checksum.
pub fn stamp_batch_header(
    bytes: &[u8],
    partition_id: u32,
    base_offset: u64,
    base_timestamp: u64,
) -> Bytes {
    let mut admitted = corelog_format::admit(bytes).unwrap();
    let header = admitted.stamp(u64::from(partition_id), base_offset, base_timestamp);
    [&header[..], &bytes[header.len()..]].concat().into()
}

/// Asserts that a served batch equals the one that the producer sent, except for the fields that
/// the server sets: partition id, base offset, base timestamp and checksum.
pub fn assert_same_batch(served: &Batch<'_>, bytes: &Bytes, appended: Appended) {
    let header = served.header();
    assert_eq!(header.partition_id, u64::from(PARTITION_ID));
    assert_eq!(header.base_offset, appended.base_offset);
    assert_eq!(header.base_timestamp, appended.base_timestamp);
    assert_eq!(header.message_count, appended.message_count);
    assert_eq!(&served.bytes()[24..40], &bytes[24..40], "origin timestamp and length as sent");
    assert_eq!(&served.bytes()[256..], &bytes[256..], "frames byte for byte");
}

/// Opens the log, appends one batch per payload size, and closes it, which makes the batches
/// durable.
pub async fn append_batches_and_close(
    platform: &SimPlatform,
    config: LogConfig,
    payload_sizes: &[usize],
) -> LogModel {
    let log = open(platform, config).await;
    let model = append_sizes(&log, payload_sizes, Ack::Written).await;
    log.close().await.unwrap();
    model
}

/// Runs `append_batches_and_close` to its end.
pub fn write_closed_log(sim: &Sim, config: LogConfig, payload_sizes: &[usize]) -> LogModel {
    sim.run(append_batches_and_close(sim.platform(), config.clone(), payload_sizes))
}

/// Like `append_batches_and_close`, but kills the process instead of closing, so the durable mark
/// lags behind the data.
pub fn append_batches_and_kill(sim: &Sim, config: LogConfig, payload_sizes: &[usize]) -> LogModel {
    let model = sim.run(async {
        let log = open(sim.platform(), config).await;
        append_sizes(&log, payload_sizes, Ack::Written).await
    });
    sim.disk().process_kill(1);
    model
}

/// Returns the key of an individual consumer, as opposed to a consumer group.
pub fn consumer(id: u32) -> ConsumerKey {
    ConsumerKey::numbered(id)
}

/// Opens a log and appends `messages` batches of one message each.
pub async fn log_with_messages(sim: &Sim, messages: u64) -> Log {
    let log = open(sim.platform(), small_segment_config()).await;
    for tag in 0..messages {
        append_and_flush(&log, &batch(tag, &[100]), Ack::Written).await;
    }
    log
}

/// Opens a log with small segments, and calls [`LogModel::fill`].
pub async fn filled_log(sim: &Sim, batches: u64) -> (Log, LogModel) {
    let log = open(sim.platform(), small_segment_config()).await;
    let mut model = LogModel::default();
    model.fill(&log, batches).await;
    (log, model)
}

/// Returns the start position of each of the model's batches, followed by the end position of the
/// last. Assumes a single segment.
pub fn batch_positions(model: &LogModel) -> Vec<u64> {
    let mut at = 0;
    let mut starts = vec![0];
    for (bytes, _) in &model.batches {
        at += bytes.len() as u64;
        starts.push(at);
    }
    starts
}

/// Opens the log and checks that exactly the first `surviving_batches` batches of `model` remain.
/// Then appends one more batch, reopens the log and checks it again.
pub fn assert_recovers_prefix(sim: &Sim, model: &LogModel, surviving_batches: usize, what: &str) {
    sim.run(async {
        let platform = sim.platform();
        let (log, report) = try_open(platform, LogConfig::default()).await.unwrap();
        assert_eq!(report.damage, [], "{what}");
        let mut left = LogModel { batches: model.batches[..surviving_batches].to_vec() };
        assert_eq!(log.watermarks().appended(), left.end_offset(), "{what}");
        let len = sim.disk().durable_contents(log_file(0)).unwrap().len() as u64;
        let end = *batch_positions(&left).last().unwrap();
        assert_eq!(len, end, "{what}: the torn tail is durably truncated");
        left.assert_matches(&log, &mut Rng::new(1)).await;
        let end = left.end_offset();
        let appended = left.append(&log, batch(999, &[100]), Ack::Durable).await;
        assert_eq!(appended.base_offset, end, "{what}");
        log.close().await.unwrap();
        let log = open(platform, LogConfig::default()).await;
        left.assert_matches(&log, &mut Rng::new(2)).await;
        log.close().await.unwrap();
        let stored = batch_offsets_in(&sim.disk().contents(log_file(0)).unwrap()).len();
        assert_eq!(stored, surviving_batches + 1, "{what}: nothing of the tail came back");
    });
}

/// Scrubs the whole log, and returns how many segment copies were found damaged and how many were
/// repaired.
pub async fn scrub_and_count_damaged_and_repaired(log: &Log, bytes_per_second: u64) -> (u64, u64) {
    let mut next = Some(0);
    let mut found = (0, 0);
    while let Some(offset) = next {
        let step = log.scrub(offset, bytes_per_second).await.unwrap();
        assert_eq!(step.unchecked, 0);
        (next, found) = (step.next, (found.0 + step.damaged, found.1 + step.repaired));
    }
    found
}

/// Panics if any recovery on this disk has classified a tail as altered, that is, changed in a way
/// that no crash explains.
pub fn assert_no_tail_quarantined_as_altered(sim: &Sim, what: &str) {
    let copy = sim.disk().files().into_iter().find(|path| file_name(path).contains(".altered"));
    assert_eq!(copy, None, "{what}");
}
