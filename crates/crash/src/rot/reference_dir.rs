//! The reference data directory, whose copies are damaged. A child process writes it with the
//! engine, and shuts down or is killed. It is then parsed here without the engine.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::error::AppendError;
use corelog::{Ack, Client, Engine, PartitionId, TopicConfig};
use corelog_format::{
    BATCH_HEADER_LEN, ClockRecord, FileKind, JOURNAL_BATCH_BYTES, Manifest, Mark, SLOT_LEN,
    UnverifiedBatch, first_nonzero, parse_file_name,
};

use crate::batch_generator::{BatchGenerator, BatchKey};
use crate::ledger::{now_us, to_json};
use crate::runtime;
use crate::setup::{JournalStats, Setup};

use super::journal::{UndamagedJournal, file_header_marks_all_records_synced};

/// Enough batches for two sealed segments of 1 MiB and a third of about 100 KiB.
const BATCHES_PER_PARTITION: u64 = 500;
const SEED: u64 = 4;
const MAX_BATCH_BYTES: usize = 12 << 10;
/// The number of final batches that are appended after the durable marks have had time to advance.
const TAIL_BATCH_COUNT: u64 = 6;
/// How long to wait for the durable mark to catch up. It lags by at most a second.
const DURABLE_MARK_CATCH_UP_TIME: Duration = Duration::from_millis(1_200);
const MAX_IN_FLIGHT: usize = 32;
/// The batches' timestamps are this far ahead of the system clock, so the next run depends on the
/// clock record to keep timestamps increasing.
const TIMESTAMPS_AHEAD_OF_CLOCK_US: u64 = 3_600_000_000;

/// The writer's setup if journals are used. The last `TAIL_BATCH_COUNT` batches of all partitions
/// fill less than half of each journal, so they do not trigger a drain.
const JOURNAL_SETUP: Setup = Setup { shards: 2, journal_bytes: Some(768 << 10), lazy: false };
/// How long to wait for a journal's file header to mark all records as synced. The engine updates
/// the header once a second.
const JOURNAL_HEADER_UPDATE_TIMEOUT: Duration = Duration::from_secs(30);
/// The `segment_base_offset` of a batch that is only in a journal. It sorts after all real
/// segments.
const NOT_IN_ANY_SEGMENT: u64 = u64::MAX;

/// How the process that wrote the reference directory ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum WriterExit {
    /// The engine was closed.
    Clean,
    /// The process was killed after all appends were acknowledged.
    Killed,
}

impl WriterExit {
    /// The value of `--ending`.
    pub fn name(self) -> &'static str {
        match self {
            WriterExit::Clean => "clean",
            WriterExit::Killed => "killed",
        }
    }
}

/// An undamaged, idle data directory, and its parsed contents.
#[derive(Debug)]
pub struct ReferenceDir {
    pub(super) dir: PathBuf,
    pub(super) partitions: Vec<ReferencePartition>,
    /// The journals, indexed by shard. Empty if the directory was written without journals.
    pub(super) journals: Vec<UndamagedJournal>,
    /// How much the writer used the journals.
    pub(super) journal_stats: JournalStats,
}

/// One partition of the reference directory.
#[derive(Debug)]
pub(super) struct ReferencePartition {
    pub(super) id: PartitionId,
    pub(super) incarnation: u64,
    has_journal: bool,
    /// The partition's directory, relative to the data directory.
    pub(super) dir: PathBuf,
    /// All batches, in order.
    pub(super) batches: Vec<StoredBatch>,
    /// The first offset and byte length of each segment's log file, in ascending order.
    pub(super) segment_offsets_and_lens: Vec<(u64, u64)>,
    pub(super) durable_mark: Mark,
}

/// A batch and its location in the reference directory.
#[derive(Debug, Clone)]
pub(super) struct StoredBatch {
    pub(super) segment_base_offset: u64,
    pub(super) position: u64,
    pub(super) base_offset: u64,
    pub(super) end_offset: u64,
    pub(super) base_timestamp: u64,
    pub(super) bytes: Bytes,
}

impl StoredBatch {
    pub(super) fn is_in_segment(&self) -> bool {
        self.segment_base_offset != NOT_IN_ANY_SEGMENT
    }

    pub(super) fn end_position(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

/// Returns the stream id, topic id and configuration of each topic.
fn stream_topic_ids_and_configs() -> [(u32, u32, TopicConfig); 3] {
    let small = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    let plain = TopicConfig { partitions: 3, ..small.clone() };
    let synced = TopicConfig { enforce_fsync: true, index_step: 4096, ..plain.clone() };
    let preallocated =
        TopicConfig { partitions: 2, preallocate_segments: true, index_step: 16 << 10, ..small };
    [(0, 0, plain), (0, 1, synced), (1, 0, preallocated)]
}

fn partition_ids() -> Vec<PartitionId> {
    let of = |(stream, topic, config): (u32, u32, TopicConfig)| {
        (0..config.partitions).map(move |partition| PartitionId::new(stream, topic, partition))
    };
    stream_topic_ids_and_configs().into_iter().flat_map(of).collect()
}

/// Generates batch `number` of a partition, as its producer sends it.
pub(super) fn generate_batch(id: PartitionId, number: u64) -> Bytes {
    BatchGenerator::new(SEED)
        .with_max_batch_bytes(MAX_BATCH_BYTES)
        .batch(id, BatchKey::new(0, 0, number as u32))
}

/// Returns batch `number` of a partition in the reference directory.
///
/// With journals, a few batches are made too large for the journal, which forces a drain of their
/// partition. Every partition has one just before its last `TAIL_BATCH_COUNT` batches. One
/// partition per shard also ends with one.
fn reference_batch(id: PartitionId, number: u64, journal: bool) -> Bytes {
    let ends_drained = (id.stream, id.topic) == (0, 0) && id.partition < 2;
    let is_large = number == BATCHES_PER_PARTITION - TAIL_BATCH_COUNT - 1
        || (number == BATCHES_PER_PARTITION - 1 && ends_drained);
    if !(journal && is_large) {
        return generate_batch(id, number);
    }
    let generator = BatchGenerator::new(SEED).with_max_batch_bytes(100 << 10);
    let mut batches = (0..).map(|nth| generator.batch(id, BatchKey::new(1, number as u32, nth)));
    batches.find(|batch| batch.len() >= JOURNAL_BATCH_BYTES).expect("some are that large")
}

/// Runs in the child process: writes the directory and reports completion on standard output.
/// Depending on `ending`, it closes the engine or waits to be killed.
///
/// # Errors
/// Any error from the engine. The disk is healthy, so none is expected.
pub fn write_reference_dir(
    dir: &Path,
    ending: WriterExit,
    journal: bool,
) -> Result<(), Box<dyn std::error::Error>> {
    let now = now_us();
    // With journals, do not set the engine's clock ahead. Until the system clock caught up, the
    // timestamps would barely advance, so the engine would see all batches as one burst, and bursts
    // bypass the journal.
    let ceiling_us = if journal { now } else { now + TIMESTAMPS_AHEAD_OF_CLOCK_US };
    let mut clock = ClockRecord { sequence: 1, ceiling_us }.encode().to_vec();
    clock.resize(2 * SLOT_LEN, 0);
    fs::create_dir_all(dir)?;
    fs::write(dir.join("clock"), clock)?;
    let setup = if journal { JOURNAL_SETUP } else { Setup::without_journal(1) };
    // Disable periodic syncs. They would make the durable marks depend on the machine's speed, so
    // the same seed would not always test the same situation.
    let engine =
        setup.apply(super::checker::single_shard_engine_builder(dir)).sync_interval(None).open()?;
    let client = engine.client();
    for (stream, topic, config) in stream_topic_ids_and_configs() {
        crate::topics::create_topic(&client, stream, topic, config)?;
    }
    let append = if journal { append_round_robin } else { append_partition_by_partition };
    append(&client, 0..BATCHES_PER_PARTITION - TAIL_BATCH_COUNT)?;
    std::thread::sleep(DURABLE_MARK_CATCH_UP_TIME);
    append(&client, BATCHES_PER_PARTITION - TAIL_BATCH_COUNT..BATCHES_PER_PARTITION)?;
    let journal_stats = to_json(&JournalStats::current(&client).unwrap_or_default());
    if ending == WriterExit::Clean {
        engine.close_blocking()?;
        println!("{journal_stats}");
        return Ok(());
    }
    let deadline = Instant::now() + JOURNAL_HEADER_UPDATE_TIMEOUT;
    for shard in (0..setup.shards).filter(|_| journal) {
        while !file_header_marks_all_records_synced(dir, shard)? {
            if Instant::now() > deadline {
                return Err(format!("the head of journal {shard} does not catch up").into());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    println!("{journal_stats}");
    io::stdout().flush()?;
    wait_to_be_killed(engine)
}

fn wait_to_be_killed(_open: Engine) -> ! {
    loop {
        std::thread::park();
    }
}

/// Fills one partition after the other.
fn append_partition_by_partition(client: &Client, numbers: Range<u64>) -> Result<(), AppendError> {
    let numbers: Vec<u64> = numbers.collect();
    for id in partition_ids() {
        for window in numbers.chunks(MAX_IN_FLIGHT) {
            let calls: Vec<_> = window
                .iter()
                .map(|n| client.append(id, generate_batch(id, *n), Ack::Written))
                .collect();
            calls.into_iter().try_for_each(|call| call.wait().map(drop))?;
        }
    }
    Ok(())
}

/// Appends one batch to each partition at a time, slowly enough for all to go to the journals.
fn append_round_robin(client: &Client, numbers: Range<u64>) -> Result<(), AppendError> {
    for number in numbers {
        let is_late = number + 1 >= BATCHES_PER_PARTITION - TAIL_BATCH_COUNT;
        let level = if is_late { Ack::Durable } else { Ack::Written };
        let append = |id| client.append(id, reference_batch(id, number, true), level);
        let calls: Vec<_> = partition_ids().into_iter().map(append).collect();
        calls.into_iter().try_for_each(|call| call.wait().map(drop))?;
        std::thread::sleep(Duration::from_millis(if is_late { 6 } else { 1 }));
    }
    Ok(())
}

impl ReferenceDir {
    /// Runs `program` to write a data directory below `parent` (see [`write_reference_dir`]), and
    /// parses it.
    ///
    /// # Errors
    /// The child process failed, or the directory does not have the expected contents.
    pub fn create(
        parent: &Path,
        ending: WriterExit,
        journal: bool,
        program: &Path,
    ) -> io::Result<ReferenceDir> {
        let dir = parent.join("pristine");
        let mut child = Command::new(program)
            .arg(runtime::command_line_flag())
            .arg("write")
            .arg(&dir)
            .arg(ending.name())
            .args(journal.then_some("--journal"))
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        let read_result = child.stdout.take().map(|out| BufReader::new(out).read_line(&mut line));
        if ending == WriterExit::Killed {
            child.kill()?;
        }
        let status = child.wait()?;
        match (read_result, serde_json::from_str(&line)) {
            (Some(Ok(_)), Ok(stats)) => ReferenceDir::read(dir, journal, ending, stats),
            _ => Err(io::Error::other(format!("the writing child ended early: {status}"))),
        }
    }

    fn read(
        dir: PathBuf,
        journal: bool,
        ending: WriterExit,
        journal_stats: JournalStats,
    ) -> io::Result<ReferenceDir> {
        let partitions =
            partition_ids().into_iter().map(|id| ReferencePartition::read(&dir, id, journal));
        let mut partitions = partitions.collect::<io::Result<Vec<_>>>()?;
        // A clean close removes the journals.
        let shards = if journal && ending == WriterExit::Killed { JOURNAL_SETUP.shards } else { 0 };
        let read = |shard| UndamagedJournal::read(&dir, (shard, shards), &mut partitions);
        let journals = (0..shards).map(read).collect::<io::Result<_>>()?;
        for ReferencePartition { id, batches, segment_offsets_and_lens: logs, .. } in &partitions {
            let batches = batches.len();
            let logs = logs.len();
            if batches as u64 != BATCHES_PER_PARTITION || logs < 3 {
                return Err(io::Error::other(format!("{id}: {batches} batches in {logs} logs")));
            }
        }
        Ok(ReferenceDir { dir, partitions, journals, journal_stats })
    }
}

impl ReferencePartition {
    fn read(root: &Path, id: PartitionId, has_journal: bool) -> io::Result<ReferencePartition> {
        let PartitionId { stream, topic, partition } = id;
        let dir = PathBuf::from(format!("streams/{stream}/topics/{topic}/partitions/{partition}"));
        let manifest = fs::read(root.join(&dir).join("manifest"))?;
        let (a, b) = manifest.split_at(SLOT_LEN);
        let picked = Manifest::pick(a, b).map_err(io::Error::other)?;
        let (manifest, _) = picked.ok_or_else(|| io::Error::other("no manifest was written"))?;
        let mut logs = Vec::new();
        for entry in fs::read_dir(root.join(&dir))? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some((first, FileKind::Log)) = name.to_str().and_then(parse_file_name) {
                logs.push((first, entry.metadata()?.len()));
            }
        }
        logs.sort_unstable();
        let Manifest { incarnation, mark: durable_mark, .. } = manifest;
        let mut read = ReferencePartition {
            id,
            incarnation,
            has_journal,
            dir,
            batches: Vec::new(),
            segment_offsets_and_lens: logs,
            durable_mark,
        };
        for (first, _) in read.segment_offsets_and_lens.clone() {
            let bytes = fs::read(root.join(read.log_path(first)))?;
            read.scan_batches(first, &bytes)?;
        }
        Ok(read)
    }

    /// Returns the index of the batch from a journal record. Adds the batch first if no segment has
    /// it.
    pub(super) fn add_journaled_batch(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(number) = self.batches.iter().rposition(|batch| batch.bytes == bytes) {
            return Ok(number);
        }
        self.scan_batches(NOT_IN_ANY_SEGMENT, bytes)?;
        Ok(self.batches.len() - 1)
    }

    /// Adds the batches of one log file, and checks each against the batch that was sent.
    fn scan_batches(&mut self, segment: u64, log: &[u8]) -> io::Result<()> {
        let mut rest = log;
        while first_nonzero(rest).is_some() {
            let position = (log.len() - rest.len()) as u64;
            let (batch, remainder) =
                UnverifiedBatch::split_first(rest).map_err(io::Error::other)?;
            let batch = batch.verify().map_err(io::Error::other)?;
            let header = *batch.header();
            let bytes = Bytes::copy_from_slice(batch.bytes());
            let sent = reference_batch(self.id, self.batches.len() as u64, self.has_journal);
            let next = self.batches.last().map_or(0, |last| last.end_offset);
            if bytes[BATCH_HEADER_LEN..] != sent[BATCH_HEADER_LEN..] || header.base_offset != next {
                return Err(io::Error::other(format!("{}: not what was sent", self.id)));
            }
            self.batches.push(StoredBatch {
                segment_base_offset: segment,
                position,
                base_offset: header.base_offset,
                end_offset: next + u64::from(header.message_count),
                base_timestamp: header.base_timestamp,
                bytes,
            });
            rest = remainder;
        }
        Ok(())
    }

    /// Returns the path of a segment's log file, relative to the data directory.
    pub(super) fn log_path(&self, base_offset: u64) -> PathBuf {
        self.dir.join(corelog_format::segment_file_name(base_offset))
    }

    /// Returns the path of a segment's index file, relative to the data directory.
    pub(super) fn index_path(&self, base_offset: u64) -> PathBuf {
        self.dir.join(corelog_format::index_file_name(base_offset))
    }

    pub(super) fn manifest_path(&self) -> PathBuf {
        self.dir.join("manifest")
    }

    pub(super) fn end_offset(&self) -> u64 {
        self.batches.last().map_or(0, |last| last.end_offset)
    }

    /// Returns the first offset of the active segment.
    pub(super) fn active_segment_base_offset(&self) -> u64 {
        self.segment_offsets_and_lens.last().map_or(0, |(first, _)| *first)
    }

    pub(super) fn batches_in(&self, segment: u64) -> Vec<&StoredBatch> {
        self.batches.iter().filter(|batch| batch.segment_base_offset == segment).collect()
    }

    /// Returns the byte position after the segment's last batch.
    pub(super) fn segment_end_position(&self, segment: u64) -> u64 {
        self.batches_in(segment).last().map_or(0, |last| last.end_position())
    }
}
