//! The data directory that is harmed: written by the engine in a process of its own, which closes
//! it or is killed, and then read here without the engine.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use corelog::error::AppendError;
use corelog::{Ack, Client, Engine, PartitionId, TopicConfig};
use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, ClockRecord, FileKind, JOURNAL_BATCH_BYTES, Manifest, Mark,
    SLOT_LEN, UnverifiedBatch, first_nonzero, parse_file_name,
};

use crate::content::{BatchKey, Content};
use crate::runtime;
use crate::setup::{JournalUse, Setup};

use super::journal::{Journal, is_settled};

/// Batches of each partition: two sealed segments of 1 MiB and a third of some 100 KiB.
const BATCHES: u64 = 500;
const SEED: u64 = 4;
const BATCH_BYTES: usize = 12 << 10;
/// These many of them come after the manifests' marks had time to move.
const LATE: u64 = 6;
/// The durable mark lags by a second at most.
const MARK_LAG: Duration = Duration::from_millis(1_200);
/// Appends on their way at a time.
const WINDOW: usize = 32;
/// The stamps are that far ahead of the machine's clock: only the clock record can tell the next
/// life where time stands.
const AHEAD_US: u64 = 3_600_000_000;

/// The writer of a specimen with journals. The late batches fill less than half of each, so none is drained.
const JOURNALED: Setup = Setup { shards: 2, journal_bytes: Some(768 << 10), lazy: false };
/// How long a journal's head may take to catch up; it is stored each second.
const HEAD_PATIENCE: Duration = Duration::from_secs(30);
/// The segment of a batch that is only in a journal: it comes after all others.
const NO_SEGMENT: u64 = u64::MAX;

/// How the life that wrote the data ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The engine was closed.
    Clean,
    /// The process was killed when everything was answered.
    Killed,
}

/// A data directory at rest and what is known about it.
#[derive(Debug)]
pub struct Specimen {
    pub(super) dir: PathBuf,
    pub(super) partitions: Vec<Partition>,
    /// By shard; none if it was written without.
    pub(super) journals: Vec<Journal>,
    /// How much its writer used them.
    pub(super) journal_use: JournalUse,
}

/// One partition of it.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) id: PartitionId,
    pub(super) incarnation: u64,
    has_journal: bool,
    /// Its directory, below the data directory.
    pub(super) dir: PathBuf,
    /// All batches, in order.
    pub(super) batches: Vec<Stored>,
    /// First offset and length of each log, ascending.
    pub(super) logs: Vec<(u64, u64)>,
    pub(super) mark: Mark,
}

/// A batch where it lies.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) segment: u64,
    pub(super) position: u64,
    pub(super) base_offset: u64,
    pub(super) end_offset: u64,
    pub(super) time: u64,
    pub(super) bytes: Bytes,
}

impl Stored {
    pub(super) fn is_in_segment(&self) -> bool {
        self.segment != NO_SEGMENT
    }

    pub(super) fn position_end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

/// The topics: stream, topic, and what they differ in.
fn topics() -> [(u32, u32, TopicConfig); 3] {
    let small = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    [
        (0, 0, TopicConfig { partitions: 3, ..small.clone() }),
        (
            0,
            1,
            TopicConfig { partitions: 3, enforce_fsync: true, index_step: 4096, ..small.clone() },
        ),
        (
            1,
            0,
            TopicConfig {
                partitions: 2,
                preallocate_segments: true,
                index_step: 16 << 10,
                ..small
            },
        ),
    ]
}

fn ids() -> Vec<PartitionId> {
    let of = |(stream, topic, config): (u32, u32, TopicConfig)| {
        (0..config.partitions).map(move |partition| PartitionId::new(stream, topic, partition))
    };
    topics().into_iter().flat_map(of).collect()
}

/// Batch `number` of a partition as its producer sends it.
pub(super) fn sent(id: PartitionId, number: u64) -> Bytes {
    Content::new(SEED).bytes_max(BATCH_BYTES).batch(id, BatchKey::new(0, 0, number as u32))
}

/// Batch `number` of a specimen. With journals some are too large for them, which drains the partition:
/// all partitions before the late batches, and one of each shard after them.
fn written(id: PartitionId, number: u64, journal: bool) -> Bytes {
    let ends_drained = (id.stream, id.topic) == (0, 0) && id.partition < 2;
    let is_large = number == BATCHES - LATE - 1 || (number == BATCHES - 1 && ends_drained);
    if !(journal && is_large) {
        return sent(id, number);
    }
    let content = Content::new(SEED).bytes_max(100 << 10);
    let mut batches = (0..).map(|nth| content.batch(id, BatchKey::new(1, number as u32, nth)));
    batches.find(|batch| batch.len() >= JOURNAL_BATCH_BYTES).expect("some are that large")
}

/// The child's part: writes the directory, says so on standard output, and closes it, or waits to
/// be killed.
///
/// # Errors
/// Whatever the engine answers; nothing is wrong with the disk, so there should be none.
pub fn write_and_wait(
    dir: &Path,
    ending: Ending,
    journal: bool,
) -> Result<(), Box<dyn std::error::Error>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros() as u64;
    // While the engine's clock waits for the machine's, all batches count as one burst and bypass a journal.
    let ceiling_us = if journal { now } else { now + AHEAD_US };
    let mut clock = ClockRecord { sequence: 1, ceiling_us }.encode().to_vec();
    clock.resize(2 * SLOT_LEN, 0);
    fs::create_dir_all(dir)?;
    fs::write(dir.join("clock"), clock)?;
    let setup = if journal { JOURNALED } else { Setup::plain(1) };
    // Timed syncs would make the marks, and with them a seed's cases, depend on the machine's speed.
    let engine = setup.apply(super::judge::builder(dir)).sync_interval(None).open()?;
    let client = engine.client();
    for (stream, topic, config) in topics() {
        crate::topics::create_topic(&client, stream, topic, config)?;
    }
    let append = if journal { append_in_turn } else { append_each };
    append(&client, 0..BATCHES - LATE)?;
    std::thread::sleep(MARK_LAG);
    append(&client, BATCHES - LATE..BATCHES)?;
    let JournalUse { batches, laps, .. } = JournalUse::so_far(&client).unwrap_or_default();
    if ending == Ending::Clean {
        engine.close_blocking()?;
        println!("written {batches} {laps}");
        return Ok(());
    }
    let patience = Instant::now() + HEAD_PATIENCE;
    for shard in (0..setup.shards).filter(|_| journal) {
        while !is_settled(dir, shard)? {
            if Instant::now() > patience {
                return Err(format!("the head of journal {shard} does not catch up").into());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    println!("written {batches} {laps}");
    io::stdout().flush()?;
    wait_for_the_end(engine)
}

fn wait_for_the_end(_open: Engine) -> ! {
    loop {
        std::thread::park();
    }
}

/// Fills one partition after the other.
fn append_each(client: &Client, numbers: Range<u64>) -> Result<(), AppendError> {
    let numbers: Vec<u64> = numbers.collect();
    for id in ids() {
        for window in numbers.chunks(WINDOW) {
            let calls: Vec<_> =
                window.iter().map(|n| client.append(id, sent(id, *n), Ack::Written)).collect();
            calls.into_iter().try_for_each(|call| call.wait().map(drop))?;
        }
    }
    Ok(())
}

/// Appends one batch to each partition at a time, slowly enough for all to go to the journals.
fn append_in_turn(client: &Client, numbers: Range<u64>) -> Result<(), AppendError> {
    for number in numbers {
        let is_late = number + 1 >= BATCHES - LATE;
        let level = if is_late { Ack::Durable } else { Ack::Written };
        let append = |id| client.append(id, written(id, number, true), level);
        let calls: Vec<_> = ids().into_iter().map(append).collect();
        calls.into_iter().try_for_each(|call| call.wait().map(drop))?;
        std::thread::sleep(Duration::from_millis(if is_late { 6 } else { 1 }));
    }
    Ok(())
}

impl Specimen {
    /// Lets `program` write a data directory below `parent` (see [`write_and_wait`]) and reads it.
    ///
    /// # Errors
    /// The child failed, or what it wrote is not what it was told to.
    pub fn make(
        parent: &Path,
        ending: Ending,
        journal: bool,
        program: &Path,
    ) -> io::Result<Specimen> {
        let dir = parent.join("pristine");
        let end = match ending {
            Ending::Clean => "clean",
            Ending::Killed => "killed",
        };
        let mut child = Command::new(program)
            .arg(runtime::flag())
            .arg("write")
            .arg(&dir)
            .arg(end)
            .args(journal.then_some("--journal"))
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        let said = child.stdout.take().map(|out| BufReader::new(out).read_line(&mut line));
        if ending == Ending::Killed {
            child.kill()?;
        }
        let status = child.wait()?;
        let counts = line.trim_end().strip_prefix("written ").and_then(|rest| rest.split_once(' '));
        let counts = counts.and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
        match (said, counts) {
            (Some(Ok(_)), Some((batches, laps))) => {
                Specimen::read(dir, journal, JournalUse { batches, laps, replayed: 0 })
            }
            _ => Err(io::Error::other(format!("the writing child ended early: {status}"))),
        }
    }

    fn read(dir: PathBuf, journal: bool, journal_use: JournalUse) -> io::Result<Specimen> {
        let partitions = ids().into_iter().map(|id| Partition::read(&dir, id, journal));
        let mut partitions = partitions.collect::<io::Result<Vec<_>>>()?;
        let shards = if journal { JOURNALED.shards } else { 0 };
        let read = |shard| Journal::read(&dir, (shard, shards), &mut partitions);
        let journals = (0..shards).map(read).collect::<io::Result<_>>()?;
        for Partition { id, batches, logs, .. } in &partitions {
            let (batches, logs) = (batches.len(), logs.len());
            if batches as u64 != BATCHES || logs < 3 {
                return Err(io::Error::other(format!("{id}: {batches} batches in {logs} logs")));
            }
        }
        Ok(Specimen { dir, partitions, journals, journal_use })
    }
}

impl Partition {
    fn read(root: &Path, id: PartitionId, has_journal: bool) -> io::Result<Partition> {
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
        let Manifest { incarnation, mark, .. } = manifest;
        let mut read =
            Partition { id, incarnation, has_journal, dir, batches: Vec::new(), logs, mark };
        for (first, _) in read.logs.clone() {
            let bytes = fs::read(root.join(read.log(first)))?;
            read.walk(first, &bytes)?;
        }
        Ok(read)
    }

    /// The number of the batch in a journal's record. It is added if no segment has it.
    pub(super) fn journaled(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(number) = self.batches.iter().rposition(|batch| batch.bytes == bytes) {
            return Ok(number);
        }
        self.walk(NO_SEGMENT, bytes)?;
        Ok(self.batches.len() - 1)
    }

    /// Adds the batches of one log, each against what was sent.
    fn walk(&mut self, segment: u64, log: &[u8]) -> io::Result<()> {
        let mut rest = log;
        while first_nonzero(rest).is_some() {
            let position = (log.len() - rest.len()) as u64;
            let (batch, behind) = UnverifiedBatch::split_first(rest).map_err(io::Error::other)?;
            let batch = batch.verify().map_err(io::Error::other)?;
            let (header, bytes) = (*batch.header(), Bytes::copy_from_slice(batch.bytes()));
            let sent = written(self.id, self.batches.len() as u64, self.has_journal);
            let next = self.batches.last().map_or(0, |last| last.end_offset);
            if bytes[BATCH_HEADER_LEN..] != sent[BATCH_HEADER_LEN..] || header.base_offset != next {
                return Err(io::Error::other(format!("{}: not what was sent", self.id)));
            }
            self.batches.push(Stored {
                segment,
                position,
                base_offset: header.base_offset,
                end_offset: next + u64::from(header.message_count),
                time: header.base_timestamp,
                bytes,
            });
            rest = behind;
        }
        Ok(())
    }

    /// Path of a log below the data directory.
    pub(super) fn log(&self, first: u64) -> PathBuf {
        self.dir.join(corelog_format::segment_file_name(first))
    }

    /// Path of an index below the data directory.
    pub(super) fn index(&self, first: u64) -> PathBuf {
        self.dir.join(corelog_format::index_file_name(first))
    }

    pub(super) fn manifest(&self) -> PathBuf {
        self.dir.join("manifest")
    }

    pub(super) fn end_offset(&self) -> u64 {
        self.batches.last().map_or(0, |last| last.end_offset)
    }

    /// First offset of the active segment.
    pub(super) fn active(&self) -> u64 {
        self.logs.last().map_or(0, |(first, _)| *first)
    }

    /// Where the batches of a log end.
    pub(super) fn log_end(&self, segment: u64) -> u64 {
        let of = self.batches.iter().filter(|batch| batch.segment == segment);
        of.map(Stored::position_end).max().unwrap_or(0)
    }
}

/// The header of stored or sent bytes.
pub(super) fn header(bytes: &[u8]) -> Option<BatchHeader> {
    BatchHeader::parse(bytes).ok()
}
