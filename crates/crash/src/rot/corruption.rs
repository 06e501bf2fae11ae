//! Faults within a file: a flipped bit, or a sector that reads as zeros.

use std::fs::{self, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corelog_format::{BATCH_HEADER_LEN, FRAME_HEADER_LEN, SLOT_LEN};
use corelog_io::sim::Rng;

use super::case::{Fault, FaultCase};
use super::expected_damage::ExpectedDamage;
use super::reference_dir::{ReferenceDir, ReferencePartition};

const SECTOR_BYTES: u64 = 512;
/// The number of bytes that the fields of a manifest or clock slot occupy. The rest of the slot is
/// zero, but is covered by the checksum too.
const MANIFEST_OR_CLOCK_SLOT_USED_BYTES: u64 = 96;
/// The files at the top of the data directory, which belong to no partition.
pub(super) const TOP_LEVEL_FILES: [&str; 3] = ["catalog.redb", "clock", "LOCK"];

/// A flipped bit or a zeroed sector in a file.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum Corruption {
    #[display("bit {} {byte} {bit}", file.display())]
    FlippedBit { file: PathBuf, byte: u64, bit: u8 },
    #[display("sector {} {sector}", file.display())]
    ZeroedSector { file: PathBuf, sector: u64 },
}

impl Corruption {
    pub(super) fn file(&self) -> &Path {
        match self {
            Corruption::FlippedBit { file, .. } | Corruption::ZeroedSector { file, .. } => file,
        }
    }

    fn byte_range(&self) -> Range<u64> {
        match self {
            Corruption::FlippedBit { byte, .. } => *byte..byte + 1,
            Corruption::ZeroedSector { sector, .. } => {
                sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES
            }
        }
    }

    pub(super) fn apply(&self, dir: &Path) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(dir.join(self.file()))?;
        match self {
            Corruption::FlippedBit { byte, bit, .. } => {
                let mut contents = [0];
                file.read_exact_at(&mut contents, *byte)?;
                file.write_all_at(&[contents[0] ^ 1 << bit], *byte)
            }
            Corruption::ZeroedSector { sector, .. } => {
                let at = sector * SECTOR_BYTES;
                let len = file.metadata()?.len().saturating_sub(at).min(SECTOR_BYTES);
                file.write_all_at(&[0; SECTOR_BYTES as usize][..len as usize], at)
            }
        }
    }

    /// Returns the affected partition's index and the damage allowed in it. Returns `None` if the
    /// file belongs to no partition.
    pub(super) fn partition_and_expected_damage(
        &self,
        reference: &ReferenceDir,
    ) -> Option<(usize, ExpectedDamage)> {
        let mut partitions = reference.partitions.iter().enumerate();
        let (number, partition) = partitions.find(|(_, p)| self.file().starts_with(&p.dir))?;
        let log = partition
            .segment_offsets_and_lens
            .iter()
            .find(|(first, _)| partition.log_path(*first) == self.file());
        let expect = match log {
            Some((segment, _)) => {
                ExpectedDamage::for_byte_range(partition, *segment, self.byte_range())
            }
            None => ExpectedDamage::default(),
        };
        Some((number, expect))
    }

    pub(super) fn parse(text: &str) -> Option<Corruption> {
        let words: Vec<&str> = text.split(' ').collect();
        match words[..] {
            ["bit", file, byte, bit] => Some(Corruption::FlippedBit {
                file: file.into(),
                byte: byte.parse().ok()?,
                bit: bit.parse().ok().filter(|bit| *bit < 8)?,
            }),
            ["sector", file, sector] => {
                Some(Corruption::ZeroedSector { file: file.into(), sector: sector.parse().ok()? })
            }
            _ => None,
        }
    }
}

/// Returns a random corruption of one of a partition's files.
pub(super) fn random_case(reference: &ReferenceDir, rng: &mut Rng) -> io::Result<FaultCase> {
    let partition = pick_random(&reference.partitions, rng);
    let (segment, len) = rng.pick(&partition.segment_offsets_and_lens);
    let batch = loop {
        let batch = pick_random(&partition.batches, rng);
        if batch.segment_base_offset == segment {
            break batch;
        }
    };
    let log = partition.log_path(segment);
    let (file, bytes, zeroes_sector) = match rng.below(16) {
        0..=3 => (log, batch.position..batch.position + BATCH_HEADER_LEN as u64, false),
        4..=5 => {
            let first = batch.position + BATCH_HEADER_LEN as u64;
            (log, first..first + FRAME_HEADER_LEN as u64, false)
        }
        6 => (log, batch.position..batch.end_position(), false),
        7..=8 => (log, 0..len, true),
        9 => (log, partition.segment_end_position(segment).saturating_sub(8)..len, false),
        10..=12 => {
            let file = partition.index_path(segment);
            let len = fs::metadata(reference.dir.join(&file))?.len();
            (file, 0..len, rng.below(4) == 0)
        }
        13..=14 => {
            let slot = rng.below(2) * SLOT_LEN as u64;
            (partition.manifest_path(), slot..slot + MANIFEST_OR_CLOCK_SLOT_USED_BYTES, false)
        }
        _ => (partition.manifest_path(), 0..2 * SLOT_LEN as u64, rng.below(2) == 0),
    };
    if bytes.is_empty() {
        return random_case(reference, rng);
    }
    let byte = bytes.start + rng.below(bytes.end - bytes.start);
    Ok(corruption_case_at_byte(&file, byte, zeroes_sector, rng))
}

/// Returns a random corruption of the catalog, clock or lock file.
pub(super) fn random_top_level_file_case(
    reference: &ReferenceDir,
    rng: &mut Rng,
) -> io::Result<FaultCase> {
    let file = PathBuf::from(rng.pick(&TOP_LEVEL_FILES));
    let len = fs::metadata(reference.dir.join(&file))?.len();
    let byte = match (file.as_os_str() == "clock", rng.below(2)) {
        (true, 0) => rng.below(2) * SLOT_LEN as u64 + rng.below(MANIFEST_OR_CLOCK_SLOT_USED_BYTES),
        _ => rng.below(len.max(1)),
    };
    // Most of the catalog's pages are empty, so pick a non-zero byte.
    let contents = fs::read(reference.dir.join(&file))?;
    let byte = (0..1_000).map(|_| rng.below(len)).fold(byte, |byte, other| {
        match file.as_os_str() == "catalog.redb" && contents[byte as usize] == 0 {
            true => other,
            false => byte,
        }
    });
    Ok(corruption_case_at_byte(&file, byte, rng.below(4) == 0, rng))
}

fn corruption_case_at_byte(file: &Path, byte: u64, is_sector: bool, rng: &mut Rng) -> FaultCase {
    match is_sector {
        true => zeroed_sector(file, byte / SECTOR_BYTES),
        false => flipped_bit(file, byte, rng.below(8) as u8),
    }
}

fn flipped_bit(file: &Path, byte: u64, bit: u8) -> FaultCase {
    FaultCase(Fault::Corruption(Corruption::FlippedBit { file: file.to_owned(), byte, bit }))
}

fn zeroed_sector(file: &Path, sector: u64) -> FaultCase {
    FaultCase(Fault::Corruption(Corruption::ZeroedSector { file: file.to_owned(), sector }))
}

/// Returns cases for every bit of the most critical structures (one batch header per segment,
/// indexes and manifests), and for every sector of the logs. A topic's partitions are alike, so the
/// cases are divided among them.
pub(super) fn all_cases(reference: &ReferenceDir) -> io::Result<Vec<FaultCase>> {
    let mut cases = Vec::new();
    for (number, partition) in reference.partitions.iter().enumerate() {
        let same = |other: &&ReferencePartition| {
            (other.id.stream, other.id.topic) == (partition.id.stream, partition.id.topic)
        };
        let share = (
            reference.partitions[..number].iter().filter(same).count(),
            reference.partitions.iter().filter(same).count(),
        );
        let mut bits = |file: &Path, bytes: Range<u64>| {
            let mine = bytes.skip(share.0).step_by(share.1);
            for (byte, bit) in mine.flat_map(|byte| (0..8).map(move |bit| (byte, bit))) {
                cases.push(flipped_bit(file, byte, bit));
            }
        };
        for slot in [0, SLOT_LEN as u64] {
            bits(&partition.manifest_path(), slot..slot + MANIFEST_OR_CLOCK_SLOT_USED_BYTES);
        }
        for (segment_index, (segment, _)) in partition.segment_offsets_and_lens.iter().enumerate() {
            let of = partition.batches_in(*segment);
            let batch = of[[0, of.len() / 2, of.len() - 1][segment_index.min(2)]];
            let header = (BATCH_HEADER_LEN + FRAME_HEADER_LEN) as u64;
            bits(&partition.log_path(*segment), batch.position..batch.position + header);
            let index = partition.index_path(*segment);
            let len = fs::metadata(reference.dir.join(&index))?.len();
            // All index entries are alike, so the first 64 are enough.
            bits(&index, 0..len.min(64 * 24));
        }
        for (segment, len) in &partition.segment_offsets_and_lens {
            let file = partition.log_path(*segment);
            let sectors = (0..len.div_ceil(SECTOR_BYTES)).skip(share.0).step_by(share.1);
            cases.extend(sectors.map(|sector| zeroed_sector(&file, sector)));
        }
        let sectors = (0..2 * SLOT_LEN as u64 / SECTOR_BYTES)
            .map(|sector| zeroed_sector(&partition.manifest_path(), sector));
        cases.extend(sectors);
    }
    Ok(cases)
}

/// Returns cases for every bit of the clock record's fields and of the lock file, one bit of each
/// non-zero byte of the catalog, and every sector of these three files.
pub(super) fn all_top_level_file_cases(
    reference: &ReferenceDir,
    rng: &mut Rng,
) -> io::Result<Vec<FaultCase>> {
    let mut cases = Vec::new();
    for name in TOP_LEVEL_FILES {
        let file = PathBuf::from(name);
        let contents = fs::read(reference.dir.join(name))?;
        let sectors = (0..contents.len() as u64).step_by(SECTOR_BYTES as usize);
        for sector in sectors.map(|at| at / SECTOR_BYTES) {
            cases.push(zeroed_sector(&file, sector));
        }
        for byte in 0..contents.len() as u64 {
            let bits = match name {
                "catalog.redb" if contents[byte as usize] == 0 => 0..0,
                "catalog.redb" => 0..1,
                "clock" if byte % SLOT_LEN as u64 >= MANIFEST_OR_CLOCK_SLOT_USED_BYTES => 0..0,
                _ => 0..8,
            };
            for bit in bits {
                let bit = if name == "catalog.redb" { rng.below(8) as u8 } else { bit };
                cases.push(flipped_bit(&file, byte, bit));
            }
        }
    }
    Ok(cases)
}

fn pick_random<'a, T>(items: &'a [T], rng: &mut Rng) -> &'a T {
    &items[rng.below(items.len() as u64) as usize]
}
