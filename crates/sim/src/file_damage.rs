//! Damages files without the engine's knowledge: flips bits in logs and corrupts index files.
//!
//! An index is only a hint and its content must not affect any result, so index damage is not
//! reported to the oracle. Damage to a log, including lost and misdirected writes, is reported.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::{
    FileKind, IndexEntry, Manifest, Mark, SLOT_LEN, UnverifiedBatch, parse_file_name,
};
use corelog_io::sim::Rng;
use corelog_storage::MANIFEST_FILE;

use crate::coverage_probes::Probe;
use crate::engine::partition_dir;
use crate::world::World;

/// Returns the first offset and path of each of a partition's files of one kind, in order.
pub(crate) fn files_with_first_offsets(
    world: &World,
    partition: usize,
    kind: FileKind,
) -> Vec<(u64, PathBuf)> {
    let dir = partition_dir(partition);
    let of_partition = world
        .sim
        .disk()
        .files()
        .into_iter()
        .filter(|path| path.parent().is_some_and(|parent| parent == dir));
    let named = of_partition.filter_map(|path| {
        let (first, found) = parse_file_name(path.file_name()?.to_str()?)?;
        (found == kind).then_some((first, path))
    });
    named.collect()
}

/// First offsets and lengths of a partition's segments.
pub(crate) fn segment_offsets_and_lengths(world: &World, partition: usize) -> Vec<(u64, u64)> {
    let logs = files_with_first_offsets(world, partition, FileKind::Log).into_iter();
    let len = |path: PathBuf| world.sim.disk().contents(path).map_or(0, |bytes| bytes.len());
    logs.map(|(first, path)| (first, len(path) as u64)).collect()
}

/// The position and the offset after the valid batches at the start of a segment.
pub(crate) fn intact_end(world: &World, segment: u64, path: &Path) -> (u64, u64) {
    let bytes = world.sim.disk().contents(path).unwrap_or_default();
    let mut rest = &bytes[..];
    let mut offset = segment;
    while let Ok((batch, after)) = UnverifiedBatch::split_first(rest)
        && let Ok(batch) = batch.verify()
        && batch.first_offset() == offset
    {
        offset += u64::from(batch.header().message_count);
        rest = after;
    }
    ((bytes.len() - rest.len()) as u64, offset)
}

/// The offsets of each segment from its first invalid batch on, in a log that ends at `end`.
pub(crate) fn offsets_after_intact_batches(
    world: &World,
    partition: usize,
    end: u64,
) -> Vec<Range<u64>> {
    let logs = files_with_first_offsets(world, partition, FileKind::Log);
    let ends = logs.iter().skip(1).map(|(first, _)| *first).chain([end]);
    let rest =
        |((first, path), end): (&(u64, PathBuf), u64)| intact_end(world, *first, path).1..end;
    logs.iter().zip(ends).map(rest).collect()
}

/// The first offset of the last segment that holds a batch. Every segment before it is sealed.
pub(crate) fn last_written_segment(world: &World, partition: usize) -> Option<u64> {
    let is_written = |path: &PathBuf| {
        let bytes = world.sim.disk().contents(path).unwrap_or_default();
        bytes.iter().take(corelog_format::BATCH_HEADER_LEN).any(|byte| *byte != 0)
    };
    let logs = files_with_first_offsets(world, partition, FileKind::Log).into_iter();
    logs.rev().find(|(_, path)| is_written(path)).map(|(first, _)| first)
}

/// Reports to the oracles which segments exist, and which bytes lost or misdirected writes have
/// damaged.
pub(crate) fn report_disk_state_to_oracles(world: &World) {
    for partition in 0..world.partitions.len() {
        let logs = files_with_first_offsets(world, partition, FileKind::Log);
        world.record_coverage_if(logs.len() > 1, Probe::SegmentRolled);
        let segments: BTreeSet<u64> = logs.into_iter().map(|(first, _)| first).collect();
        world.oracle_mut(partition).set_segment_first_offsets(segments);
    }
    report_bad_writes_to_oracles(world);
}

/// Reports to the oracles which bytes lost or misdirected writes have damaged since the last call.
pub(crate) fn report_bad_writes_to_oracles(world: &World) {
    for harm in world.sim.disk().take_harm() {
        world.record_coverage(Probe::WriteLostOrMisdirected);
        let name = harm.path.file_name().and_then(|name| name.to_str());
        let Some((segment, FileKind::Log)) = name.and_then(parse_file_name) else { continue };
        let Some(partition) = (0..world.partitions.len())
            .find(|partition| harm.path.starts_with(partition_dir(*partition)))
        else {
            continue;
        };
        let bytes = harm.at..harm.at + harm.len as u64;
        world.log_event(&format!("p{partition} a write lied about bytes {bytes:?} of {segment}"));
        let part = &world.partitions[partition];
        let mut oracle = part.oracle.borrow_mut();
        if part.is_opening.get() {
            oracle.record_bad_write_during_open(segment, bytes);
        } else {
            oracle.record_damage(segment, bytes);
        }
    }
}

/// Reads the durable mark from the partition's manifest.
pub(crate) fn durable_mark(world: &World, partition: usize) -> Option<Mark> {
    stored_manifest(world, partition).map(|manifest| manifest.mark)
}

/// Reads the partition's manifest, unaffected by injected faults.
pub(crate) fn stored_manifest(world: &World, partition: usize) -> Option<Manifest> {
    let bytes = world.sim.disk().contents(partition_dir(partition).join(MANIFEST_FILE)).ok()?;
    let (a, b) = bytes.split_at_checked(SLOT_LEN)?;
    Some(Manifest::pick(a, b).ok()??.0)
}

/// Flips a random bit of a random log file.
pub(crate) fn flip_log_bit(world: &World, partition: usize, rng: &mut Rng) {
    report_disk_state_to_oracles(world);
    let logs = files_with_first_offsets(world, partition, FileKind::Log);
    if logs.is_empty() || !world.params.partition(partition).config.verify_reads {
        return;
    }
    let (segment, path) = &logs[rng.index(logs.len())];
    let len = world.sim.disk().contents(path).map_or(0, |bytes| bytes.len() as u64);
    if len == 0 {
        return;
    }
    let byte = rng.below(len);
    let bit = rng.below(8) as u8;
    if world.sim.disk().flip_bit(path, byte, bit).is_ok() {
        world.log_event(&format!(
            "p{partition} bit {bit} of byte {byte} of segment {segment} flips"
        ));
        world.record_coverage(Probe::BitFlipped);
        let part = &world.partitions[partition];
        let mut oracle = part.oracle.borrow_mut();
        oracle.record_damage(*segment, byte..byte + 1);
        if part.is_opening.get() {
            oracle.allow_truncation_at_damage_above(
                durable_mark(world, partition).unwrap_or_default(),
            );
        }
    }
}

/// Corrupts or deletes index files. Called after a simulated process has crashed, before the next
/// one starts.
pub(crate) fn corrupt_indexes(world: &World, rng: &mut Rng) {
    report_disk_state_to_oracles(world);
    for partition in 0..world.partitions.len() {
        let logs = files_with_first_offsets(world, partition, FileKind::Log);
        let last = logs.last().map(|(segment, _)| *segment);
        for (segment, log) in logs {
            // The last segment's index matters most, because recovery reads it.
            if Some(segment) == last || rng.chance(1, 2) {
                corrupt_index(world, partition, segment, &log.with_extension("index"), rng);
            }
        }
    }
}

fn corrupt_index(
    world: &World,
    partition: usize,
    segment: u64,
    path: &std::path::Path,
    rng: &mut Rng,
) {
    let disk = world.sim.disk();
    let before = disk.contents(path).unwrap_or_default();
    let known = world.oracle(partition).batch_offsets_times_and_positions(segment);
    let how = if rng.chance(1, 2) { 4 } else { rng.below(6) };
    let after = match how {
        0 => {
            let _ = disk.delete(path);
            world.log_event(&format!("p{partition} the index of {segment} is gone"));
            return;
        }
        1 => before[..rng.index(before.len() + 1)].to_vec(),
        2 => {
            let mut after = before;
            if !after.is_empty() {
                let at = rng.index(after.len());
                after[at] ^= 1 << rng.below(8);
            }
            after
        }
        3 => (0..rng.below(200)).map(|_| rng.next_u64() as u8).collect(),
        // A killed process may leave entries for every batch that was appended to the segment,
        // written or not.
        4 => encode_index_entries(&known, 0),
        // Valid entries, except that all positions are shifted.
        _ => encode_index_entries(&known, rng.between(1, 300)),
    };
    world.log_event(&format!(
        "p{partition} the index of {segment} is bent ({how}), {} bytes",
        after.len()
    ));
    world.record_coverage(Probe::IndexCorrupted);
    disk.put(path, &after).expect("the log's directory exists");
}

fn encode_index_entries(known: &[(u64, u64, u64)], position_shift: u64) -> Vec<u8> {
    let entry = |&(base_offset, base_timestamp, position): &(u64, u64, u64)| {
        IndexEntry { base_offset, base_timestamp, position: position + position_shift }.encode()
    };
    known.iter().flat_map(entry).collect()
}
