//! Runs `corelog-dump verify` and recovery on the same randomly damaged files, for thousands of
//! seeds. The two must agree with each other, and with the test's own record of the intact batches.
//! Also checks that a repaired log opens and is served as the repair reported.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_dump::{FileVerdict, Verdict, Verdicts, repair, verdicts};
use corelog_format::{IndexEntry, Manifest, Mark, SLOT_LEN, index_file_name, segment_file_name};
use corelog_io::sim::{Rng, Sim};
use corelog_storage::{Ack, From, LogConfig, OpenReport, PollError};
use corelog_testkit::sampled_or_all_seeds;

use crate::common::{
    Log, PARTITION_ID, append_and_flush, batch, default_location, poll, stamp_batch_header,
    try_open,
};

/// The number of seeds of each test in the full campaign.
const VERIFY_SEEDS: u64 = 6_000;
const REPAIR_SEEDS: u64 = 1_500;
/// The lowest timestamp of the generated batches and durable marks. It is earlier than the
/// simulated clock, so the engine does not see timestamps from the future.
const BASE_TIMESTAMP: u64 = 1_000;

/// Returns the seeds to run. `CORELOG_SEEDS=N` selects the first N, and `CORELOG_SEEDS=A..B`
/// selects that range.
fn seed_range(default_range: Range<u64>) -> Range<u64> {
    let number = |text: &str| text.parse::<u64>().expect("CORELOG_SEEDS is N or A..B");
    match std::env::var("CORELOG_SEEDS") {
        Err(_) => default_range,
        Ok(text) => match text.split_once("..") {
            Some((from, to)) => number(from)..number(to),
            None => 0..number(&text),
        },
    }
}

/// One segment as it was written.
#[derive(Clone)]
struct Segment {
    first_offset: u64,
    bytes: Vec<u8>,
    /// The byte range of each batch.
    batch_byte_ranges: Vec<Range<usize>>,
    next_offset: u64,
    index_file_bytes: Vec<u8>,
}

/// The files of a closed partition.
#[derive(Clone)]
struct PartitionFiles {
    segments: Vec<Segment>,
    manifest: Option<Vec<u8>>,
    /// The offset after the last written message.
    next_offset: u64,
}

fn random_segment(first_offset: u64, rng: &mut Rng) -> Segment {
    let mut bytes = Vec::new();
    let mut batches = Vec::new();
    let mut next = first_offset;
    let mut index = None;
    for _ in 0..rng.between(2, 6) {
        let sizes: Vec<usize> = (0..rng.between(1, 3)).map(|_| rng.below(400) as usize).collect();
        let time = BASE_TIMESTAMP + next;
        let one = stamp_batch_header(&batch(rng.next_u64(), &sizes), PARTITION_ID, next, time);
        let position = bytes.len() as u64;
        let entry = IndexEntry { base_offset: next, base_timestamp: time, position };
        index.get_or_insert(entry);
        batches.push(bytes.len()..bytes.len() + one.len());
        bytes.extend_from_slice(&one);
        next += sizes.len() as u64;
    }
    let index = index.map(|entry| entry.encode().to_vec()).unwrap_or_default();
    Segment {
        first_offset,
        bytes,
        batch_byte_ranges: batches,
        next_offset: next,
        index_file_bytes: index,
    }
}

/// Generates one to three segments, and usually a manifest with a durable mark at a random batch
/// boundary.
fn random_partition(rng: &mut Rng) -> PartitionFiles {
    let mut segments: Vec<Segment> = Vec::new();
    for _ in 0..rng.between(1, 3) {
        let first = segments.last().map_or(0, |last| last.next_offset);
        segments.push(random_segment(first, rng));
    }
    let next_offset = segments.last().map_or(0, |last| last.next_offset);
    let manifest = rng.chance(3, 4).then(|| {
        let marked = &segments[rng.index(segments.len())];
        let batch = rng.index(marked.batch_byte_ranges.len() + 1);
        let position =
            marked.batch_byte_ranges.get(batch).map_or(marked.bytes.len(), |at| at.start);
        let before: u64 =
            marked.batch_byte_ranges[..batch].iter().map(|at| message_count(marked, at)).sum();
        let mark = Mark {
            segment: marked.first_offset,
            position: position as u64,
            next_offset: marked.first_offset + before,
            last_timestamp: if position == 0 {
                0
            } else {
                BASE_TIMESTAMP + marked.first_offset + before - 1
            },
        };
        let sequence = 1;
        let incarnation = default_location().incarnation;
        let manifest = Manifest { sequence, incarnation, first_offset: 0, adopted_end: 0, mark };
        [manifest.encode(), [0; SLOT_LEN]].concat()
    });
    PartitionFiles { segments, manifest, next_offset }
}

fn message_count(segment: &Segment, at: &Range<usize>) -> u64 {
    let count: [u8; 4] = segment.bytes[at.start + 48..at.start + 52].try_into().expect("four");
    u64::from(u32::from_le_bytes(count))
}

/// A kind of damage to a segment.
#[derive(Debug, Clone, Copy)]
enum DamageKind {
    BitFlip,
    Truncation,
    Zeros,
    Noise,
    /// A batch is removed, and the following bytes move up to its position.
    RemovedBatch,
    /// A batch is duplicated, which shifts the following bytes.
    DuplicatedBatch,
    /// Zeros are appended to the file.
    TrailingZeros,
}

/// Damages a random segment once. Returns the segment's first offset and the kind of damage.
fn damage_random_segment(files: &mut PartitionFiles, rng: &mut Rng) -> (u64, DamageKind) {
    use DamageKind::*;
    let number = rng.index(files.segments.len());
    let segment = &mut files.segments[number];
    let len = segment.bytes.len();
    if len < 2 {
        return (segment.first_offset, Truncation);
    }
    let at = rng.index(len);
    let part = at..(at + rng.between(1, 600) as usize).min(len);
    let whole = segment.batch_byte_ranges[rng.index(segment.batch_byte_ranges.len())].clone();
    let whole = whole.start.min(len)..whole.end.min(len);
    let bytes = &mut segment.bytes;
    let damage = rng.pick(&[
        BitFlip,
        BitFlip,
        Truncation,
        Zeros,
        Noise,
        RemovedBatch,
        DuplicatedBatch,
        TrailingZeros,
    ]);
    match damage {
        BitFlip => bytes[at] ^= 1 << rng.below(8),
        Truncation => bytes.truncate(at),
        Zeros => bytes[part].fill(0),
        Noise => bytes[part].iter_mut().for_each(|byte| *byte = rng.next_u64() as u8),
        RemovedBatch => drop(bytes.drain(whole)),
        DuplicatedBatch => {
            let copy = bytes[whole.clone()].to_vec();
            bytes.splice(whole.end..whole.end, copy);
        }
        TrailingZeros => bytes.resize(len + rng.between(1, 9_000) as usize, 0),
    }
    (segment.first_offset, damage)
}

/// A batch as it was written, and its state after the damage.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WrittenBatch {
    bytes: Vec<u8>,
    /// Whether the file still contains the complete batch, in order after the earlier batches.
    is_intact: bool,
    /// The batch is intact but at another position. Also set if one batch was removed and another
    /// duplicated, because a batch at its old position may then have different neighbours.
    is_at_wrong_position: bool,
    /// The complete header is still at its original position.
    is_header_intact: bool,
}

/// Returns each segment's written batches by base offset, with their state after the damage.
fn batch_states_after_damage(
    before: &PartitionFiles,
    after: &PartitionFiles,
    damages: &[(u64, DamageKind)],
) -> Vec<BTreeMap<u64, WrittenBatch>> {
    let both = before.segments.iter().zip(&after.segments);
    both.map(|(was, is)| segment_batch_states(was, is, damages)).collect()
}

fn segment_batch_states(
    before: &Segment,
    after: &Segment,
    damages: &[(u64, DamageKind)],
) -> BTreeMap<u64, WrittenBatch> {
    let had = |damage: fn(&DamageKind) -> bool| {
        damages.iter().any(|(segment, one)| *segment == before.first_offset && damage(one))
    };
    let spliced = had(|damage| matches!(damage, DamageKind::RemovedBatch))
        && had(|damage| matches!(damage, DamageKind::DuplicatedBatch));
    let mut from = 0;
    let mut offset = before.first_offset;
    let mut all = BTreeMap::new();
    for range in &before.batch_byte_ranges {
        let bytes = before.bytes[range.clone()].to_vec();
        let rest = after.bytes.get(from..).unwrap_or_default();
        let at = rest.windows(bytes.len()).position(|here| here == bytes).map(|at| from + at);
        let header = range.start..range.start + 256;
        let has_header = after.bytes.get(header.clone()) == before.bytes.get(header);
        from = at.map_or(from, |at| at + bytes.len());
        let is_moved = at.is_some_and(|at| spliced || at != range.start);
        all.insert(
            offset,
            WrittenBatch {
                bytes,
                is_intact: at.is_some(),
                is_at_wrong_position: is_moved,
                is_header_intact: has_header,
            },
        );
        offset += message_count(before, range);
    }
    all
}

fn temporary_partition_dir() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("partitions").join(PARTITION_ID.to_string());
    fs::create_dir_all(&path).expect("created");
    (dir, path)
}

/// Writes the files to a real directory.
fn write_files(files: &PartitionFiles, dir: &Path) {
    for Segment { first_offset, bytes, index_file_bytes, .. } in &files.segments {
        fs::write(dir.join(segment_file_name(*first_offset)), bytes).expect("written");
        fs::write(dir.join(index_file_name(*first_offset)), index_file_bytes).expect("written");
    }
    if let Some(manifest) = &files.manifest {
        fs::write(dir.join("manifest"), manifest).expect("written");
    }
}

/// The result of polling a log from its first offset to its end.
#[derive(Debug, Default)]
struct ReadResult {
    /// The batches that were served, with their base offsets.
    served: Vec<(u64, Vec<u8>)>,
    /// The offset ranges that polls reported as corrupt.
    corrupt_ranges: Vec<Range<u64>>,
    /// The log's end according to the engine.
    end: u64,
}

async fn read_whole_log(log: &Log) -> ReadResult {
    let mut read = ReadResult::default();
    let mut at = 0;
    loop {
        match poll(log, From::Offset(at), u32::MAX, 1 << 20).await {
            Ok(got) if got.message_count == 0 => return ReadResult { end: at, ..read },
            Ok(got) => {
                let batches = got.batches();
                let served = batches.iter().map(|b| (b.header().base_offset, b.bytes().to_vec()));
                read.served.extend(served);
                at = got.next_offset;
            }
            Err(PollError::Corrupt { resume_offset, .. }) => {
                let to = resume_offset.unwrap_or(u64::MAX);
                assert!(to > at, "stepping over from {at} to {to}");
                read.corrupt_ranges.push(at..to);
                if resume_offset.is_none() {
                    return ReadResult { end: to, ..read };
                }
                at = to;
            }
            Err(error) => panic!("a poll at {at}: {error}"),
        }
    }
}

/// Returns the files in which `verify` found damage. Damage after the end of a sealed segment is
/// ignored, because the engine never reads it.
fn damaged_files<'v>(files: &PartitionFiles, verified: &'v Verdicts) -> Vec<&'v FileVerdict> {
    let last = files.segments.last().map(|segment| segment.first_offset);
    let counts = |file: &&FileVerdict| {
        let end = files
            .segments
            .iter()
            .find(|segment| Some(segment.first_offset) == file.first_offset)
            .and_then(|segment| segment.batch_byte_ranges.last().map(|at| at.end as u64));
        let is_sealed = file.first_offset < last;
        !is_sealed || file.faults.iter().any(|(at, _)| end.is_none_or(|end| *at < end))
    };
    verified.files.iter().filter(|file| file.verdict != Verdict::Clean).filter(counts).collect()
}

fn engine_reports_damage(report: &OpenReport, read: &ReadResult) -> bool {
    let OpenReport { damage, quarantined, cut_bytes, .. } = report;
    !damage.is_empty()
        || !quarantined.is_empty()
        || *cut_bytes > 0
        || !read.corrupt_ranges.is_empty()
}

/// One damaged log, and the results of `verify`, recovery and polling.
struct DamageCase {
    files: PartitionFiles,
    written_batches_by_segment: Vec<BTreeMap<u64, WrittenBatch>>,
    verify_verdicts: Verdicts,
    report: OpenReport,
    read: ReadResult,
    /// The contents of the files that recovery moved to quarantine.
    quarantined_file_contents: Vec<Vec<u8>>,
}

/// A valid reason why an intact batch is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnservedBatchReason {
    /// The batch followed a torn write above the durable mark, so recovery truncated it and kept a
    /// copy in quarantine.
    Quarantined,
    /// The batch is intact but at the wrong position in the file, which no real device causes.
    /// Polls check both the offset and the position of a batch, so they report it as corrupt until
    /// it is repaired.
    ///
    /// Recovery may instead end the log before the batch, if the batch's offset is inconsistent
    /// with the durable mark or with the size of the damage before it. Then recovery reports the
    /// damage, and polls do not.
    Moved,
    /// The batch has moved, and `verify` does not count it. `verify` either mistakes the batch for
    /// part of a message's payload and reports it as lost, or classifies the damage before it as a
    /// torn tail.
    UncountedByVerify,
    /// Damage destroyed an earlier header, and a later header is missing or misplaced before the
    /// next indexed position. The batch is then indistinguishable from one embedded in a message's
    /// payload, so polls report it as corrupt and skip it.
    BetweenLostHeaders,
}

/// Returns a valid reason why the batch at `offset` in segment `number` is not served, if there is
/// one.
fn unserved_batch_reason(
    case: &DamageCase,
    number: usize,
    offset: u64,
) -> Option<UnservedBatchReason> {
    let batches = &case.written_batches_by_segment[number];
    let batch = &batches[&offset];
    let holds = |copy: &Vec<u8>| copy.windows(batch.bytes.len()).any(|here| here == batch.bytes);
    if case.quarantined_file_contents.iter().any(holds) {
        return Some(UnservedBatchReason::Quarantined);
    }
    if batch.is_at_wrong_position && offset >= case.read.end && !case.report.damage.is_empty() {
        return Some(UnservedBatchReason::Moved);
    }
    if !case.read.corrupt_ranges.iter().any(|corrupt| corrupt.contains(&offset)) {
        return None;
    }
    if batch.is_at_wrong_position {
        return Some(UnservedBatchReason::Moved);
    }
    let mut gap = batches.range(..offset).rev().map(|(_, b)| b).skip_while(|b| b.is_intact);
    let is_hidden = gap.by_ref().take_while(|b| !b.is_intact).any(|b| !b.is_header_intact);
    let is_last = number + 1 == case.written_batches_by_segment.len();
    let whole_to_the_end = batches
        .range(offset..)
        .all(|(_, b)| !b.is_at_wrong_position && (b.is_intact || b.is_header_intact))
        && (!is_last || batches.values().next_back().is_some_and(|b| b.is_intact));
    (is_hidden && !whole_to_the_end).then_some(UnservedBatchReason::BetweenLostHeaders)
}

/// Checks that `verify` and the engine agree with each other and with the files. Returns the
/// reasons for all skipped batches, or a description of the disagreement.
fn check_verify_agrees_with_engine(case: &DamageCase) -> Result<Vec<UnservedBatchReason>, String> {
    let DamageCase {
        files,
        written_batches_by_segment: written,
        verify_verdicts: verified,
        report,
        read,
        ..
    } = case;
    let damaged = damaged_files(files, verified);
    if verified.files.iter().all(|f| f.verdict == Verdict::Clean)
        && engine_reports_damage(report, read)
    {
        return Err("verify calls it clean, the engine names damage".to_string());
    }
    if !damaged.is_empty() && !engine_reports_damage(report, read) {
        return Err("verify names damage, the engine does not".to_string());
    }
    let batches: u64 = verified.files.iter().map(|file| file.batches).sum();
    let intact_count =
        written.iter().flat_map(BTreeMap::values).filter(|batch| batch.is_intact).count();
    let is_lost = |offset: &u64| {
        verified.lost.iter().any(|(from, to)| from <= offset && to.is_none_or(|to| *offset < to))
    };
    // Batches after a torn write are not reported as lost, because they were never durable.
    let is_torn = |segment: &Segment| {
        let same = |file: &&FileVerdict| file.first_offset == Some(segment.first_offset);
        verified.files.iter().find(same).is_some_and(|file| file.verdict == Verdict::TornTail)
    };
    let of_segments = written.iter().zip(&files.segments);
    let uncountable: usize = of_segments
        .map(|(batches, segment)| {
            let uncountable = |(o, batch): &(&u64, &WrittenBatch)| {
                batch.is_at_wrong_position && (is_lost(o) || is_torn(segment))
            };
            batches.iter().filter(uncountable).count()
        })
        .sum();
    let uncounted = (intact_count as u64).wrapping_sub(batches);
    if uncounted > uncountable as u64 {
        return Err(format!("{intact_count} batches stand there, verify reads {batches}"));
    }
    let all: BTreeMap<u64, &WrittenBatch> =
        written.iter().flatten().map(|(offset, batch)| (*offset, batch)).collect();
    let mut served = BTreeMap::new();
    for (offset, bytes) in &read.served {
        let is_expected =
            all.get(offset).is_some_and(|batch| batch.is_intact && batch.bytes == *bytes);
        if !is_expected || served.insert(*offset, ()).is_some() {
            return Err(format!("the engine serves something else, or again, as {offset}"));
        }
    }
    let mut skip_reasons = vec![UnservedBatchReason::UncountedByVerify; uncounted as usize];
    for (number, batches) in written.iter().enumerate() {
        for (offset, _) in batches.iter().filter(|(o, b)| b.is_intact && !served.contains_key(o)) {
            match unserved_batch_reason(case, number, *offset) {
                Some(reason) => skip_reasons.push(reason),
                None => return Err(format!("batch {offset} verifies and is not served")),
            }
        }
    }
    let only_torn = damaged.iter().all(|file| file.verdict == Verdict::TornTail);
    if !damaged.is_empty() && only_torn && files.manifest.is_some() && report.cut_bytes == 0 {
        return Err("verify says a torn tail, the engine cuts nothing".to_string());
    }
    let none_corrupt = verified.files.iter().all(|file| file.verdict != Verdict::Corrupt);
    if none_corrupt && !report.damage.is_empty() && files.manifest.is_some() {
        return Err("verify knows of no corruption, the engine does".to_string());
    }
    Ok(skip_reasons)
}

/// Generates, damages, verifies, opens and reads the log of one seed. Also returns the damage that
/// was applied.
fn run_damage_case(seed: u64) -> (DamageCase, Vec<(u64, DamageKind)>) {
    let mut rng = Rng::new(seed);
    let before = random_partition(&mut rng);
    let mut files = before.clone();
    let damages: Vec<_> =
        (0..rng.below(4)).map(|_| damage_random_segment(&mut files, &mut rng)).collect();
    let written = batch_states_after_damage(&before, &files, &damages);
    let (_dir, path) = temporary_partition_dir();
    let sim = Sim::new(seed);
    write_files(&files, &path);
    copy_to_sim_disk(&path, &sim);
    let verified = verdicts(&path);
    assert!(verified.unread.is_empty(), "{verified:?}");
    let (report, read) = sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.expect("it opens");
        let read = read_whole_log(&log).await;
        (report, read)
    });
    let is_quarantined =
        |path: &PathBuf| path.parent().is_some_and(|dir| dir.ends_with("quarantine"));
    let quarantined = sim.disk().files().into_iter().filter(is_quarantined);
    let quarantined =
        quarantined.map(|path| sim.disk().contents(path).expect("it is there")).collect();
    (
        DamageCase {
            files,
            written_batches_by_segment: written,
            verify_verdicts: verified,
            report,
            read,
            quarantined_file_contents: quarantined,
        },
        damages,
    )
}

#[test]
fn verify_and_recovery_agree_on_randomly_damaged_logs() {
    let mut verdict_counts = [0_u32; 3];
    let mut skip_reasons = Vec::new();
    let mut failures = Vec::new();
    let seeds = seed_range(sampled_or_all_seeds(600, VERIFY_SEEDS));
    for seed in seeds.clone() {
        let (case, damages) = run_damage_case(seed);
        let DamageCase { verify_verdicts: verified, report, read, .. } = &case;
        let worst = verified.files.iter().map(|file| file.verdict as usize).max().unwrap_or(0);
        verdict_counts[worst] += 1;
        match check_verify_agrees_with_engine(&case) {
            Ok(more) => skip_reasons.extend(more),
            Err(why) => {
                let served = read.served.iter().map(|(at, _)| *at);
                let corrupt = &read.corrupt_ranges;
                let served: Vec<u64> = served.collect();
                failures.push(format!(
                    "seed {seed}: {why}\n  {damages:?}\n  {verified:?}\n  {report:?}\n  served \
                     {served:?}, named {corrupt:?}"
                ));
            }
        }
    }
    let few = failures.iter().take(5).cloned().collect::<Vec<_>>().join("\n");
    assert!(failures.is_empty(), "{} of {seeds:?} disagree, such as\n{few}", failures.len());
    let rounds = seeds.end - seeds.start;
    if rounds < VERIFY_SEEDS {
        return;
    }
    // A full campaign must produce every verdict often, and need each of these skip reasons.
    assert!(verdict_counts.iter().all(|count| *count > 100), "{verdict_counts:?}");
    for reason in [
        UnservedBatchReason::Quarantined,
        UnservedBatchReason::Moved,
        UnservedBatchReason::BetweenLostHeaders,
    ] {
        let count = skip_reasons.iter().filter(|one| **one == reason).count();
        assert!(count > 10, "{reason:?}: {count}");
    }
    let uncountable =
        skip_reasons.iter().filter(|one| **one == UnservedBatchReason::UncountedByVerify).count()
            as u64;
    assert!(uncountable <= rounds / 1_000, "verify did not count {uncountable} batches");
}

/// Appends batches, enough to fill several segments if `rolls` is set. Sometimes trims old
/// segments, and sometimes closes the log.
async fn run_workload(sim: &Sim, rng: &mut Rng, rolls: bool) {
    let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    let (log, _) = try_open(sim.platform(), config).await.expect("it opens");
    let target = if rolls { 2_500_000 } else { rng.below(20_000) };
    let mut stored = 0;
    while stored < target {
        let count = if rng.chance(1, 50) { 1_000 } else { rng.between(1, 30) };
        let each = rng.below(if rolls { 3_000 } else { 200 });
        let sizes: Vec<usize> = (0..count).map(|_| each as usize).collect();
        let bytes = batch(rng.next_u64(), &sizes);
        stored += bytes.len() as u64;
        append_and_flush(&log, &bytes, Ack::Durable).await;
    }
    if rolls && rng.chance(1, 2) {
        log.trim(log.watermarks().durable()).await.expect("the trim succeeds");
    }
    if rng.chance(1, 2) {
        log.close().await.expect("the close succeeds");
    }
}

/// `verify` reports no findings for logs that the engine has written, even if it was killed.
#[test]
fn verify_reports_undamaged_logs_as_clean() {
    let mut rolled = 0;
    let seeds = sampled_or_all_seeds(200, 1_000);
    for seed in seeds.clone() {
        let mut rng = Rng::new(seed);
        let sim = Sim::new(seed);
        for _ in 0..rng.between(1, 3) {
            sim.run(run_workload(&sim, &mut rng, seed % 25 == 0));
            sim.disk().process_kill(seed);
        }
        let (_dir, path) = temporary_partition_dir();
        for file in sim.disk().files() {
            if file.parent() == Some(&*default_location().dir) {
                let bytes = sim.disk().contents(&file).expect("it is there");
                fs::write(path.join(file.file_name().expect("a name")), bytes).expect("written");
            }
        }
        let verified = verdicts(&path);
        let clean = |file: &FileVerdict| file.verdict == Verdict::Clean && file.findings.is_empty();
        assert!(verified.files.iter().all(clean), "seed {seed}: {verified:?}");
        let Verdicts { lost, unread, ignored, files } = verified;
        assert!(lost.is_empty() && unread.is_empty() && ignored.is_empty(), "seed {seed}");
        rolled += usize::from(files.len() > 1);
    }
    assert!(rolled >= seeds.count() / 100, "{rolled}");
}

/// Copies the directory's files to the simulated disk, so that recovery can open them.
fn copy_to_sim_disk(dir: &Path, sim: &Sim) {
    for entry in fs::read_dir(dir).expect("listed").flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_file()) {
            let bytes = fs::read(entry.path()).expect("read");
            sim.disk()
                .put(default_location().dir.join(entry.file_name()), &bytes)
                .expect("the disk has space");
        }
    }
}

#[test]
fn after_a_repair_polls_miss_only_the_offsets_that_the_repair_reported_as_lost() {
    let mut repaired = 0;
    let seeds = seed_range(sampled_or_all_seeds(200, REPAIR_SEEDS));
    for seed in seeds.clone() {
        let mut rng = Rng::new(!seed);
        let mut files = random_partition(&mut rng);
        for _ in 0..rng.between(1, 3) {
            damage_random_segment(&mut files, &mut rng);
        }
        let (_dir, path) = temporary_partition_dir();
        write_files(&files, &path);
        let plan = repair(&path, false).expect("the partition is not locked");
        let done = repair(&path, true).expect("the partition is not locked");
        assert_eq!((plan.needed, &plan.lost), (done.needed, &done.lost), "seed {seed}");
        repaired += u32::from(done.needed);
        let again = repair(&path, false).expect("the partition is not locked");
        assert!(!again.needed, "seed {seed}: {done:?}\n{again:?}");
        let verified = verdicts(&path);
        let batches: u64 = verified.files.iter().map(|file| file.batches).sum();
        let sim = Sim::new(seed);
        copy_to_sim_disk(&path, &sim);
        let (report, read, appended) = sim.run(async {
            let (log, report) =
                try_open(sim.platform(), LogConfig::default()).await.expect("it opens");
            let read = read_whole_log(&log).await;
            let appended = append_and_flush(&log, &batch(seed, &[10]), Ack::Durable).await;
            (report, read, appended.base_offset)
        });
        let what = || format!("seed {seed}: {done:?}\n{verified:?}\n{report:?}\n{read:?}");
        assert_eq!(read.served.len() as u64, batches, "{}", what());
        assert!(report.cut_bytes == 0 && report.quarantined.is_empty(), "{}", what());
        if files.manifest.is_some() {
            assert!(report.damage.is_empty(), "{}", what());
            assert!(appended >= durable_end_offset(&files), "{}", what());
        }
        // The repair must have announced every hole that polls report.
        for corrupt in &read.corrupt_ranges {
            let is_announced = done.lost.iter().any(|(from, to)| {
                *from <= corrupt.start
                    && to.is_none_or(|to| corrupt.end <= to || corrupt.end == u64::MAX)
            });
            assert!(is_announced, "{corrupt:?} was not announced: {}", what());
        }
    }
    let rounds = seeds.end - seeds.start;
    assert!(rounds < 200 || u64::from(repaired) > rounds / 2, "{repaired}");
}

fn durable_end_offset(files: &PartitionFiles) -> u64 {
    let manifest = files.manifest.as_deref().expect("one with a manifest");
    let picked = Manifest::pick(&manifest[..SLOT_LEN], &manifest[SLOT_LEN..]);
    picked.ok().flatten().map_or(files.next_offset, |(manifest, _)| manifest.mark.next_offset)
}
