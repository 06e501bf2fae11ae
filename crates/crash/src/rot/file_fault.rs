//! Faults that affect whole files: missing, swapped, duplicated, stale, truncated, extended or
//! foreign files.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use corelog_format::{SLOT_LEN, Slot, segment_file_name};
use corelog_io::sim::Rng;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::case::{Fault, FaultCase};
use super::corruption::TOP_LEVEL_FILES;
use super::expected_damage::ExpectedDamage;
use super::reference_dir::{ReferenceDir, ReferencePartition};

/// A fault that affects a whole file. `seed` determines the byte position or offset, if the fault
/// needs one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileFault {
    kind: FileFaultKind,
    target: TargetFile,
    /// Ignored if the target is a top-level file.
    partition_index: usize,
    /// The segment's index in the partition or, for a top-level file, an index into
    /// `TOP_LEVEL_FILES`.
    file_index: usize,
    seed: u64,
}

/// The file that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetFile {
    Log,
    Index,
    Manifest,
    /// The partition's directory with all its files.
    PartitionDir,
    /// The catalog, clock or lock file at the top of the data directory.
    TopLevel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileFaultKind {
    Missing,
    /// The file is swapped with the next segment's.
    SwappedWithNextSegment,
    /// The file is swapped with that of the topic's next partition.
    SwappedAcrossPartitions,
    /// The file is replaced by a copy from the topic's next partition.
    CopiedFromOtherPartition,
    /// The file is replaced by an older version of itself.
    ReplacedByOlderVersion,
    Truncated,
    /// The file is truncated to zero bytes.
    Emptied,
    ZerosAppended,
    GarbageAppended,
    ReplacedByDirectory,
    ReplacedBySymlink,
    ReplacedByFifo,
    /// A copy of the segment is added, named after an offset inside the segment.
    SegmentCopyAtOverlappingOffset,
    /// A copy of the segment is added, named after an offset at or beyond the log's end.
    SegmentCopyAfterLogEnd,
    /// An empty segment is added, named after an offset inside an existing segment.
    EmptySegmentAtOverlappingOffset,
    /// A sparse file larger than any segment is added, named after an offset at or beyond the log's
    /// end.
    HugeSegmentAfterLogEnd,
    /// Stray files are added: copies with other extensions, and files with invalid names.
    StrayFiles,
    /// A FIFO or a symbolic link is added, named like a segment that starts inside an existing one.
    SpecialFileAtOverlappingOffset,
}

use FileFaultKind::*;
use TargetFile::*;

const FAULT_KINDS: [(FileFaultKind, &str, &[TargetFile]); 18] = {
    const ALL_FILES: &[TargetFile] = &[Log, Index, Manifest, TopLevel];
    const PARTITION_FILES: &[TargetFile] = &[Log, Index, Manifest, PartitionDir];
    const LOG_ONLY: &[TargetFile] = &[Log];
    [
        (Missing, "missing", &[Log, Index, Manifest, PartitionDir, TopLevel]),
        (SwappedWithNextSegment, "swapped", &[Log, Index]),
        (SwappedAcrossPartitions, "swapped-across", PARTITION_FILES),
        (CopiedFromOtherPartition, "foreign", PARTITION_FILES),
        (ReplacedByOlderVersion, "stale", &[Log, Manifest]),
        (Truncated, "cut", ALL_FILES),
        (Emptied, "emptied", ALL_FILES),
        (ZerosAppended, "zeros", ALL_FILES),
        (GarbageAppended, "garbage", ALL_FILES),
        (ReplacedByDirectory, "directory", ALL_FILES),
        (ReplacedBySymlink, "link", ALL_FILES),
        (ReplacedByFifo, "fifo", ALL_FILES),
        (SegmentCopyAtOverlappingOffset, "copy-inside", LOG_ONLY),
        (SegmentCopyAfterLogEnd, "copy-behind", LOG_ONLY),
        (EmptySegmentAtOverlappingOffset, "empty-inside", LOG_ONLY),
        (HugeSegmentAfterLogEnd, "huge-behind", LOG_ONLY),
        (StrayFiles, "clutter", &[PartitionDir]),
        (SpecialFileAtOverlappingOffset, "odd-inside", LOG_ONLY),
    ]
};

const TARGET_NAMES: [(TargetFile, &str); 5] = [
    (Log, "log"),
    (Index, "index"),
    (Manifest, "manifest"),
    (PartitionDir, "partition"),
    (TopLevel, "engine"),
];

/// Returns a random case that affects a top-level file (the catalog, clock or lock file) if
/// `targets_engine_files` is set, and otherwise a partition's files.
pub(super) fn random_case(
    reference: &ReferenceDir,
    rng: &mut Rng,
    targets_engine_files: bool,
) -> FaultCase {
    loop {
        let (kind, _, targets) = rng.pick(&FAULT_KINDS);
        let target = rng.pick(targets);
        // Pick this case rarely: scanning a file of the maximum segment size takes a second.
        let is_rare = kind == HugeSegmentAfterLogEnd && !rng.once_in(16);
        if (target == TopLevel) == targets_engine_files && !is_rare {
            let partition_index = rng.index(reference.partitions.len());
            let file_index = rng.index(3);
            let fault =
                FileFault { kind, target, partition_index, file_index, seed: rng.next_u64() };
            return FaultCase(Fault::WholeFile(fault));
        }
    }
}

/// Returns every fault kind once for each target file, partition and segment.
pub(super) fn all_cases(
    reference: &ReferenceDir,
    rng: &mut Rng,
    targets_engine_files: bool,
) -> Vec<FaultCase> {
    let mut cases = Vec::new();
    for (kind, _, targets) in FAULT_KINDS {
        for target in
            targets.iter().copied().filter(|target| (*target == TopLevel) == targets_engine_files)
        {
            let partitions = if targets_engine_files { 1 } else { reference.partitions.len() };
            for (partition_index, file_index) in
                (0..partitions).flat_map(|p| (0..3).map(move |s| (p, s)))
            {
                let seed = rng.next_u64();
                let one = FileFault { kind, target, partition_index, file_index, seed };
                cases.push(FaultCase(Fault::WholeFile(one)));
            }
        }
    }
    cases
}

impl FileFault {
    pub(super) fn parse(text: &str) -> Option<FileFault> {
        let words: Vec<&str> = text.split(' ').collect();
        let [kind, target, partition, segment, seed] = words[..] else { return None };
        let (kind, _, targets) = *FAULT_KINDS.iter().find(|(_, name, _)| *name == kind)?;
        let (target, _) = *TARGET_NAMES.iter().find(|(_, name)| *name == target)?;
        let partition_index = partition.parse().ok()?;
        let file_index = segment.parse().ok()?;
        let seed = seed.parse().ok()?;
        targets.contains(&target).then_some(FileFault {
            kind,
            target,
            partition_index,
            file_index,
            seed,
        })
    }

    fn target_partition<'a>(&self, reference: &'a ReferenceDir) -> &'a ReferencePartition {
        &reference.partitions[self.partition_index]
    }

    /// Returns the index of the topic's next partition. Its batches carry a different partition id,
    /// so a mix-up is detectable.
    fn next_partition_index(&self, reference: &ReferenceDir) -> usize {
        let id = self.target_partition(reference).id;
        let same = |number: &usize| {
            let other = reference.partitions[*number].id;
            (other.stream, other.topic) == (id.stream, id.topic)
        };
        let next = self.partition_index + 1;
        let all = (next..reference.partitions.len()).chain(0..next);
        all.into_iter().find(same).expect("the partition itself is one")
    }

    fn segment_base_offset(&self, partition: &ReferencePartition) -> u64 {
        partition.segment_offsets_and_lens
            [self.file_index % partition.segment_offsets_and_lens.len()]
        .0
    }

    fn next_segment_base_offset(&self, partition: &ReferencePartition) -> u64 {
        partition.segment_offsets_and_lens
            [(self.file_index + 1) % partition.segment_offsets_and_lens.len()]
        .0
    }

    /// Returns the path of the target file in partition `owner`, relative to the data directory.
    /// If that partition has fewer segments, the index wraps around.
    fn path(&self, owner: &ReferencePartition) -> PathBuf {
        match self.target {
            Log => owner.log_path(self.segment_base_offset(owner)),
            Index => owner.index_path(self.segment_base_offset(owner)),
            Manifest => owner.manifest_path(),
            PartitionDir => owner.dir.clone(),
            TopLevel => PathBuf::from(TOP_LEVEL_FILES[self.file_index % TOP_LEVEL_FILES.len()]),
        }
    }

    /// Returns an offset inside the segment that has batches on both sides.
    fn offset_inside_segment(&self, owner: &ReferencePartition) -> u64 {
        let batches = owner.batches_in(self.segment_base_offset(owner));
        let first = batches[0].base_offset;
        let last = batches[batches.len() - 1].base_offset;
        first + 1 + self.seed % (last - first - 1)
    }

    pub(super) fn affected_paths(&self, reference: &ReferenceDir) -> Vec<PathBuf> {
        match self.target {
            TopLevel => vec![self.path(self.target_partition(reference))],
            _ => vec![
                self.target_partition(reference).dir.clone(),
                reference.partitions[self.next_partition_index(reference)].dir.clone(),
            ],
        }
    }

    pub(super) fn apply(&self, reference: &ReferenceDir, dir: &Path) -> io::Result<()> {
        let owner = self.target_partition(reference);
        let path = dir.join(self.path(owner));
        let other = &reference.partitions[self.next_partition_index(reference)];
        let across = dir.join(self.path(other));
        let len = || -> io::Result<u64> { Ok(fs::metadata(&path)?.len()) };
        match self.kind {
            Missing if self.target == PartitionDir => fs::remove_dir_all(path),
            Missing => fs::remove_file(path),
            SwappedWithNextSegment => {
                let next = self.next_segment_base_offset(owner);
                let next =
                    if self.target == Log { owner.log_path(next) } else { owner.index_path(next) };
                swap(&path, &dir.join(next))
            }
            SwappedAcrossPartitions => swap(&path, &across),
            CopiedFromOtherPartition if self.target == PartitionDir => {
                fs::remove_dir_all(&path)?;
                fs::create_dir(&path)?;
                for entry in fs::read_dir(across)? {
                    let entry = entry?;
                    fs::copy(entry.path(), path.join(entry.file_name()))?;
                }
                Ok(())
            }
            CopiedFromOtherPartition => fs::copy(across, path).map(drop),
            ReplacedByOlderVersion if self.target == Log => {
                truncate(&path, self.older_segment_version_len(owner))
            }
            ReplacedByOlderVersion => roll_back_manifest(&path),
            Truncated => truncate(&path, self.seed % len()?.max(1)),
            Emptied => truncate(&path, 0),
            ZerosAppended => truncate(&path, len()? + 1 + self.seed % 20_000),
            GarbageAppended => {
                let mut rng = Rng::new(self.seed);
                let count = 1 + self.seed % 20_000;
                let bytes: Vec<u8> = (0..count).map(|_| 1 | rng.next_u64() as u8).collect();
                OpenOptions::new().append(true).open(path)?.write_all(&bytes)
            }
            ReplacedByDirectory => replace_file(&path, |path| fs::create_dir(path)),
            ReplacedBySymlink => {
                let away = path.with_extension("elsewhere");
                fs::rename(&path, &away)?;
                symlink(away, path)
            }
            ReplacedByFifo => replace_file(&path, create_fifo),
            SegmentCopyAtOverlappingOffset => {
                fs::copy(&path, dir.join(owner.log_path(self.offset_inside_segment(owner))))
                    .map(drop)
            }
            SegmentCopyAfterLogEnd => {
                let after_end = owner.end_offset() + self.seed % 1_000;
                fs::copy(&path, dir.join(owner.log_path(after_end))).map(drop)
            }
            EmptySegmentAtOverlappingOffset => {
                fs::write(dir.join(owner.log_path(self.offset_inside_segment(owner))), b"")
            }
            HugeSegmentAfterLogEnd => {
                let after_end = dir.join(owner.log_path(owner.end_offset() + self.seed % 1_000));
                fs::File::create(after_end)?.set_len(64 << 30)
            }
            StrayFiles => create_stray_files(&path, owner),
            SpecialFileAtOverlappingOffset => {
                let odd = dir.join(owner.log_path(self.offset_inside_segment(owner)));
                if self.seed.is_multiple_of(2) { create_fifo(&odd) } else { symlink(path, odd) }
            }
        }
    }

    /// Returns the length of a stale copy of the segment, which ends at a batch boundary.
    fn older_segment_version_len(&self, owner: &ReferencePartition) -> u64 {
        let batches = owner.batches_in(self.segment_base_offset(owner));
        batches[self.seed as usize % batches.len()].position
    }

    /// Returns the damage that the fault may cause, by partition index. Returns `None` for a
    /// top-level file, which belongs to no partition.
    pub(super) fn expected_damage_by_partition(
        &self,
        reference: &ReferenceDir,
    ) -> Option<Vec<(usize, ExpectedDamage)>> {
        if self.target == TopLevel {
            return None;
        }
        let owner = self.target_partition(reference);
        let mut all = vec![(self.partition_index, self.expected_damage_in(owner))];
        if self.kind == SwappedAcrossPartitions {
            let next = self.next_partition_index(reference);
            all.push((next, self.expected_damage_in(&reference.partitions[next])));
        }
        Some(all)
    }

    fn expected_damage_in(&self, owner: &ReferencePartition) -> ExpectedDamage {
        let mut expect = ExpectedDamage { may_report_errors: true, ..ExpectedDamage::default() };
        let segment = self.segment_base_offset(owner);
        match (self.kind, self.target) {
            (Missing, PartitionDir) => {
                expect.damaged_batch_indexes = (0..owner.batches.len()).collect();
                expect.may_fail_to_open = true;
            }
            (SwappedAcrossPartitions | CopiedFromOtherPartition, Manifest | PartitionDir) => {
                expect.may_fail_to_open = true
            }
            (ReplacedByDirectory | ReplacedBySymlink | ReplacedByFifo, Manifest) => {
                expect.may_fail_to_open = true
            }
            (ZerosAppended | GarbageAppended, _)
                if segment == owner.active_segment_base_offset() && self.target == Log =>
            {
                expect.may_truncate_from_batch = Some(owner.batches.len());
            }
            (Missing | Emptied | CopiedFromOtherPartition | SwappedAcrossPartitions, Log) => {
                expect.add_whole_segment(owner, segment)
            }
            (SwappedWithNextSegment, Log) => {
                expect.add_whole_segment(owner, segment);
                expect.add_whole_segment(owner, self.next_segment_base_offset(owner));
            }
            (ReplacedByOlderVersion, Log) => expect.add_byte_range(
                owner,
                segment,
                self.older_segment_version_len(owner)..u64::MAX,
            ),
            (Truncated, Log) => {
                let len = owner
                    .segment_offsets_and_lens
                    .iter()
                    .find(|(first, _)| *first == segment)
                    .map_or(1, |l| l.1);
                expect.add_byte_range(owner, segment, self.seed % len.max(1)..u64::MAX);
            }
            (ReplacedByDirectory | ReplacedBySymlink | ReplacedByFifo, Log) => {
                expect.add_whole_segment(owner, segment);
                // The log cannot continue if the active segment's name is taken by something else.
                expect.may_fail_to_open = segment == owner.active_segment_base_offset();
            }
            (
                SegmentCopyAtOverlappingOffset
                | EmptySegmentAtOverlappingOffset
                | SpecialFileAtOverlappingOffset,
                _,
            ) => {
                let from = self.offset_inside_segment(owner);
                let hidden = owner.batches.iter().enumerate();
                let hidden =
                    hidden.filter(|(_, b)| b.segment_base_offset == segment && b.end_offset > from);
                expect.damaged_batch_indexes = hidden.map(|(number, _)| number).collect();
            }
            (Missing, Index | Manifest)
            | (
                SwappedWithNextSegment | SwappedAcrossPartitions | CopiedFromOtherPartition,
                Index,
            )
            | (ReplacedByOlderVersion, Manifest)
            | (
                Truncated
                | Emptied
                | ZerosAppended
                | GarbageAppended
                | ReplacedByDirectory
                | ReplacedBySymlink
                | ReplacedByFifo
                | SegmentCopyAfterLogEnd
                | HugeSegmentAfterLogEnd
                | StrayFiles,
                _,
            ) => {}
            (kind, target) => unreachable!("{kind:?} of {target:?} is never generated"),
        }
        // Data above the durable mark that disappears without a trace looks as if it was never
        // written.
        let is_gone = matches!(
            self.kind,
            Missing
                | ReplacedByOlderVersion
                | Truncated
                | Emptied
                | ReplacedByDirectory
                | ReplacedBySymlink
                | ReplacedByFifo
        );
        expect.may_lose_batches_silently = is_gone && self.target == Log;
        expect
    }
}

impl fmt::Display for FileFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = FAULT_KINDS
            .iter()
            .find(|(kind, ..)| *kind == self.kind)
            .map_or("", |(_, name, _)| name);
        let target = TARGET_NAMES
            .iter()
            .find(|(target, _)| *target == self.target)
            .map_or("", |(_, name)| name);
        write!(f, "{kind} {target} {} {} {}", self.partition_index, self.file_index, self.seed)
    }
}

fn swap(a: &Path, b: &Path) -> io::Result<()> {
    let between = a.with_extension("between");
    fs::rename(a, &between)?;
    fs::rename(b, a)?;
    fs::rename(between, b)
}

fn truncate(path: &Path, len: u64) -> io::Result<()> {
    OpenOptions::new().write(true).open(path)?.set_len(len)
}

fn replace_file(path: &Path, with: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    fs::remove_file(path)?;
    with(path)
}

fn create_fifo(path: &Path) -> io::Result<()> {
    Ok(mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o644), 0)?)
}

/// Overwrites the manifest's newer slot with the older one.
fn roll_back_manifest(path: &Path) -> io::Result<()> {
    let bytes = fs::read(path)?;
    let (a, b) = bytes.split_at(SLOT_LEN);
    let newer =
        corelog_format::Manifest::pick(a, b).map_err(io::Error::other)?.map(|(_, slot)| slot);
    let (older, at) = match newer {
        Some(Slot::B) => (a, SLOT_LEN as u64),
        _ => (b, 0),
    };
    // A manifest that was stored only once has no older slot.
    if older.iter().all(|byte| *byte == 0) {
        return Ok(());
    }
    OpenOptions::new().write(true).open(path)?.write_all_at(older, at)
}

fn create_stray_files(dir: &Path, owner: &ReferencePartition) -> io::Result<()> {
    let log = dir.join(segment_file_name(owner.active_segment_base_offset()));
    for ending in ["log.bak", "log~", "log.tmp", "index.old", "LOG"] {
        fs::copy(&log, log.with_extension(ending))?;
    }
    for name in ["+0000000000000000001.log", "1.log", "000000000000000000001.log", ".log", "-"] {
        fs::write(dir.join(name), b"nothing")?;
    }
    fs::write(dir.join(OsStr::from_bytes(b"\xff\xfe.log")), b"nothing")?;
    fs::create_dir(dir.join(segment_file_name(owner.end_offset() + 5)))?;
    fs::create_dir(dir.join("lost+found"))?;
    fs::create_dir(dir.join("quarantine"))?;
    fs::write(dir.join("quarantine/notes"), b"nothing")?;
    // The path may be too long for a Unix socket. In that case, do without the socket.
    let socket = UnixListener::bind(dir.join("s")).map(drop);
    socket.or_else(|error| match error.kind() {
        io::ErrorKind::InvalidInput => Ok(()),
        _ => Err(error),
    })
}
