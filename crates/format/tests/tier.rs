//! Tests of the tiered storage records, and of `Walk`, which verifies a streamed segment.

use corelog_format::tier::{
    Found, ObjectError, Owner, PublishedManifest, RemoteCatalog, RemoteManifest, RemotePartition,
    RemoteSegment, Walk, generation_of_key,
};
use corelog_format::{
    BatchBuilder, ConsumerKind, FileKind, IndexEntry, Manifest, Mark, Message, OffsetEntry,
    PartitionManifest, TieredManifest, admit, checksum,
};

fn sample_manifest() -> RemoteManifest {
    let segment = |base| RemoteSegment {
        base,
        end: base + 5,
        generation: 9,
        attempt: 2,
        bytes: 700,
        ..Default::default()
    };
    let offset = |kind| OffsetEntry { kind, id: 4, name_hash: 0, offset: 6 };
    RemoteManifest {
        incarnation: 3,
        start: 5,
        segments: vec![segment(5), RemoteSegment { is_damaged: true, ..segment(10) }],
        offsets: vec![offset(ConsumerKind::Consumer), offset(ConsumerKind::ConsumerGroup)],
        ..RemoteManifest::default()
    }
}

fn patch_with_valid_checksum(mut bytes: Vec<u8>, at: usize, value: u64) -> Vec<u8> {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
    let sum = checksum::xxh3(&bytes[16..]);
    bytes[8..16].copy_from_slice(&sum.to_le_bytes());
    bytes
}

#[test]
fn records_round_trip_and_reject_changed_or_missing_bytes() {
    let partitions = vec![RemotePartition { stream: 1, topic: 2, partition: 3, incarnation: 4 }];
    let files = vec![("users".to_owned(), vec![1, 2, 3])];
    let catalog = RemoteCatalog {
        owner: 7,
        partitions,
        ended: vec![2],
        rows: vec![9],
        files,
        ..Default::default()
    };
    let owner = Owner { id: 7, sequence: 8, is_claimed: true };
    type DecodesToOriginal<'a> = &'a dyn Fn(&[u8]) -> Result<bool, ObjectError>;
    let trimmed = PublishedManifest::new(sample_manifest(), 7);
    let records: [(Vec<u8>, DecodesToOriginal<'_>); 4] = [
        (trimmed.encode(), &|bytes| Ok(PublishedManifest::decode(bytes, 3)? == trimmed)),
        (sample_manifest().encode(), &|bytes| {
            Ok(RemoteManifest::decode(bytes, 3)? == sample_manifest())
        }),
        (catalog.encode(), &|bytes| Ok(RemoteCatalog::decode(bytes)? == catalog)),
        (owner.encode(), &|bytes| Ok(Owner::decode(bytes)? == owner)),
    ];
    for (bytes, is_same) in records {
        assert_eq!(is_same(&bytes), Ok(true));
        assert_eq!(
            is_same(&patch_with_valid_checksum(bytes.clone(), 16, 4)),
            Err(ObjectError::Newer(4))
        );
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 4;
            assert!(is_same(&flipped).is_err() && is_same(&bytes[..at]).is_err(), "byte {at}");
        }
        // Counts and offsets are range-checked even if the checksum is valid.
        for at in 24..bytes.len() - 7 {
            assert_ne!(
                is_same(&patch_with_valid_checksum(bytes.clone(), at, u64::MAX)),
                Ok(true),
                "byte {at}"
            );
        }
    }
}

#[test]
fn a_manifest_of_another_partition_or_with_overlapping_segments_is_refused() {
    assert!(RemoteManifest::decode(&sample_manifest().encode(), 4).is_err());
    let mut overlapping = sample_manifest();
    overlapping.segments[1].base = 9;
    assert!(RemoteManifest::decode(&overlapping.encode(), 3).is_err());
}

#[test]
fn a_generation_is_parsed_only_from_well_formed_segment_object_keys() {
    let key = sample_manifest().segments[0].key(3, FileKind::Index);
    assert_eq!((&*key, generation_of_key(&key)), ("3/00000000000000000005-9-2.index", Some(9)));
    for other in
        ["3/manifest", "catalog", "3/5-9.log", "3/5-9-2-1.log", "3/5-9-2.log.gz", "3/a/5-9-2.log"]
    {
        assert_eq!(generation_of_key(other), None, "{other}");
    }
}

#[test]
fn a_manifest_is_encoded_as_version_2_only_if_its_oldest_offsets_are_not_local() {
    let mark = Mark { segment: 9, next_offset: 9, ..Mark::default() };
    let local = Manifest { sequence: 1, incarnation: 1, first_offset: 9, adopted_end: 0, mark };
    for (log_start, version) in [(0, 2), (8, 2), (9, 1)] {
        let tiered = TieredManifest { local, log_start };
        let slot = tiered.encode();
        assert_eq!(
            (slot[16], TieredManifest::pick(&slot, &[]).unwrap().unwrap().0),
            (version, tiered)
        );
        assert_eq!(Manifest::pick(&slot, &[]).unwrap().unwrap().0, local);
    }
}

/// Returns a segment of eight one-message batches, and an index with an entry for every second
/// batch.
fn sample_segment_and_index() -> (Vec<u8>, Vec<IndexEntry>) {
    let mut log = Vec::new();
    let mut index = Vec::new();
    for offset in 0..8 {
        let batch = BatchBuilder::build([Message::new(&vec![7; 50 * offset as usize])]).unwrap();
        let entry = IndexEntry {
            base_offset: offset,
            base_timestamp: offset + 1,
            position: log.len() as u64,
        };
        index.extend(offset.is_multiple_of(2).then_some(entry));
        log.extend(admit(&batch).unwrap().stamp(1, offset, offset + 1));
        log.extend(&batch[256..]);
    }
    (log, index)
}

/// Walks `log` and returns the offsets of the verified batches. Asserts that they and the lost
/// ranges cover all offsets exactly once.
fn verified_offsets(log: &[u8], len: usize, index: &[IndexEntry], chunk: usize) -> Vec<u64> {
    let mut verified = Vec::new();
    let mut next = 0;
    let mut record_item = |found| {
        let offsets = match found {
            Found::Batch(header, _) => {
                verified.push(header.base_offset);
                header.base_offset..header.base_offset + 1
            }
            Found::Lost(lost) => lost.offsets,
        };
        assert!(offsets.start == next && !offsets.is_empty(), "{offsets:?} after {next}");
        next = offsets.end;
    };
    let mut walk = Walk::new(1, 0..8, 0..len as u64, index.to_vec());
    log.chunks(chunk).for_each(|chunk| walk.feed(chunk, &mut record_item));
    walk.finish(&mut record_item);
    assert_eq!(next, 8);
    verified
}

#[test]
fn a_flipped_bit_loses_exactly_one_batch_for_any_chunk_size() {
    let (log, index) = sample_segment_and_index();
    for at in 0..log.len() {
        let mut damaged = log.clone();
        damaged[at] ^= 1 << (at % 8);
        let whole = verified_offsets(&damaged, log.len(), &index, log.len());
        assert_eq!(whole.len(), 7, "byte {at}: {whole:?}");
        assert_eq!(verified_offsets(&damaged, log.len(), &index, 1 + at % 700), whole, "byte {at}");
        assert_eq!(verified_offsets(&damaged, log.len(), &[], 1 + at % 700), whole, "byte {at}");
        assert!(verified_offsets(&log[..at], log.len(), &index, 100).len() < 8);
        assert_eq!(verified_offsets(&log, log.len(), &index, 1 + at).len(), 8);
    }
}

#[test]
fn a_batch_found_after_damage_is_dropped_if_it_does_not_end_at_the_next_indexed_batch() {
    let (mut log, index) = sample_segment_and_index();
    let at = index[2].position as usize;
    let next = index[3].position as usize;
    let header_of_5 = at + 256 + 48 + 200;
    log[at..header_of_5].fill(0);
    assert_eq!(verified_offsets(&log, log.len(), &index, 100), [0, 1, 2, 3, 5, 6, 7]);

    // Move batch 5 ten bytes earlier. It is still valid, but no longer ends at the next index
    // entry.
    log.copy_within(header_of_5..next, header_of_5 - 10);
    log[next - 10..next].fill(0);
    assert_eq!(verified_offsets(&log, log.len(), &index, 100), [0, 1, 2, 3, 6, 7]);
}

#[test]
fn the_search_after_damage_ignores_a_batch_embedded_in_an_intact_message() {
    let stamped = |offset, payloads: &[&[u8]]| {
        let batch = BatchBuilder::build(payloads.iter().map(|it| Message::new(it))).unwrap();
        [&admit(&batch).unwrap().stamp(1, offset, offset + 1)[..], &batch[256..]].concat()
    };
    let mut log = stamped(0, &[b"real", &stamped(1, &[b"embedded"])]);
    log.extend((2..8).flat_map(|offset| stamped(offset, &[b"real"])));
    log[8] ^= 1;
    assert_eq!(verified_offsets(&log, log.len(), &[], 100), [2, 3, 4, 5, 6, 7]);
}

#[test]
fn batches_after_a_damaged_frame_are_reported_without_waiting_for_more_input() {
    let (mut log, _) = sample_segment_and_index();
    log[300] ^= 1;
    let mut found = Vec::new();
    Walk::new(1, 0..u64::MAX, 0..u64::MAX, Vec::new()).feed(&log, &mut |it| found.push(it));
    assert_eq!(found.len(), 8);
}

#[test]
fn a_published_visible_start_needs_version_2_and_never_exceeds_the_end() {
    for (visible_start, version, decoded) in [(0, 1, 0), (5, 1, 0), (6, 2, 6), (99, 2, 15)] {
        let bytes = PublishedManifest::new(sample_manifest(), visible_start).encode();
        assert_eq!(bytes[16], version);
        assert_eq!(PublishedManifest::decode(&bytes, 3).unwrap().visible_start, decoded);
        assert_eq!(RemoteManifest::decode(&bytes, 3), Ok(sample_manifest()));
    }
    let bytes = PublishedManifest::new(sample_manifest(), 6).encode();
    let beyond_end = patch_with_valid_checksum(bytes.clone(), bytes.len() - 8, 16);
    assert!(matches!(PublishedManifest::decode(&beyond_end, 3), Err(ObjectError::Damaged(_))));
}

#[test]
fn a_local_manifest_needs_version_3_only_while_it_hides_messages() {
    let mark = Mark { segment: 10, position: 400, next_offset: 20, last_timestamp: 1 };
    let local = Manifest { sequence: 1, incarnation: 3, first_offset: 10, adopted_end: 0, mark };
    for (log_start, visible_start, version, start) in
        [(10, 10, 1, 10), (5, 4, 2, 5), (5, 7, 3, 7), (10, 25, 3, 25)]
    {
        let tiered = TieredManifest { local, log_start };
        let slot = PartitionManifest::new(tiered, visible_start).encode();
        let (decoded, _) = PartitionManifest::pick(&slot, &[]).unwrap().unwrap();
        assert_eq!((slot[16], decoded.tiered, decoded.start()), (version, tiered, start));
        assert_eq!(TieredManifest::pick(&slot, &[]).unwrap().unwrap().0, tiered);
    }
}

#[test]
fn a_bucket_manifest_needs_version_3_only_for_name_hashes() {
    let entry =
        |name_hash| OffsetEntry { kind: ConsumerKind::Consumer, id: 4, name_hash, offset: 6 };
    let manifest =
        RemoteManifest { incarnation: 7, offsets: vec![entry(3), entry(9)], ..Default::default() };
    let bytes = manifest.encode();
    let fields = [3, 7, 0, 0, 0, 0, 0, 0, 2, 3, 4, 6, 9, 4, 6, 0].map(u64::to_le_bytes);
    assert_eq!(bytes[16..], *fields.as_flattened());
    assert_eq!(RemoteManifest::decode(&bytes, 7).unwrap(), manifest);
    assert_eq!(RemoteManifest { offsets: vec![entry(0)], ..manifest }.encode()[16], 1);
}
