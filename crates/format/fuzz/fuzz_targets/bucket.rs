//! Fuzzes tiered storage: decodes the input as each record type, as an object key, and as a
//! downloaded segment.
#![no_main]

use corelog_format::checksum::xxh3;
use corelog_format::tier::{
    Fork, Found, Garbage, Origin, Owner, RemoteCatalog, RemoteManifest, RemoteSegment,
    SavedCatalog, Walk, parse_restore_key, restore_key,
};
use corelog_format::{BatchHeader, IndexEntry};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    assert_records_round_trip(input);
    if let Some(covered) = input.get(16..) {
        assert_records_round_trip(&[&input[..8], &xxh3(covered).to_le_bytes(), covered].concat());
    }
    if let Ok(text) = str::from_utf8(input) {
        assert_object_key_round_trips(text);
    }
    assert_each_offset_reported_once(input);
});

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
}

/// Asserts that every record that decodes successfully encodes to the same bytes.
fn assert_records_round_trip(object: &[u8]) {
    let manifest = RemoteManifest::decode(object, u64_at(object, 24));
    if let Ok(manifest) = &manifest {
        for segment in &manifest.segments {
            assert_eq!(manifest.holding(segment.base), Some(segment));
            assert_eq!(manifest.holding(segment.end - 1), Some(segment));
        }
        assert_eq!(manifest.holding(manifest.end()), None);
    }
    let encoded = [
        manifest.map(|it| it.encode()),
        RemoteCatalog::decode(object).map(|it| it.encode()),
        SavedCatalog::decode(object).map(|it| it.encode()),
        Garbage::decode(object).map(|it| it.encode()),
        Owner::decode(object).map(|it| it.encode()),
        Origin::decode(object).map(|it| it.encode()),
    ];
    encoded.into_iter().flatten().for_each(|bytes| assert_eq!(bytes, object));
}

fn assert_object_key_round_trips(text: &str) {
    if let Some((segment, kind)) = RemoteSegment::of_key(text) {
        assert_eq!(RemoteSegment::of_key(&segment.key(1, kind)), Some((segment, kind)));
    }
    if let Some(parsed @ (offset, generation)) = parse_restore_key(text) {
        assert_eq!(parse_restore_key(&restore_key(1, offset, generation)), Some(parsed));
    }
    assert!(Fork::parse(text).is_none_or(|fork| fork.file_name() == text));
}

/// Feeds `log` to a [`Walk`] as a downloaded segment. Asserts that each offset is reported exactly
/// once, either as part of a batch or as lost, and that the result does not depend on the size of
/// the downloaded chunks.
fn assert_each_offset_reported_once(log: &[u8]) {
    let [count, chunk, missing, indexed, ..] = xxh3(log).to_le_bytes();
    let base = u64_at(log, 8).min(u64::MAX / 2);
    let offsets = base..base + 1 + u64::from(count % 16);
    let positions = 0..log.len() as u64 + u64::from(missing.saturating_sub(128));
    // The index has entries for the real batch headers, entries of arbitrary bytes, or no entries.
    let entry = |at: usize| {
        let BatchHeader { base_offset, base_timestamp, .. } =
            BatchHeader::parse(&log[at..]).ok()?;
        Some(IndexEntry { base_offset, base_timestamp, position: at as u64 })
    };
    let index: Vec<_> = match indexed % 3 {
        0 => (0..log.len()).filter_map(entry).collect(),
        1 => log.as_rchunks().1.iter().map(IndexEntry::decode).collect(),
        _ => Vec::new(),
    };
    let walk = |chunk: usize| {
        let partition = u64_at(log, 0) as u32;
        let mut all = Vec::new();
        let mut walk = Walk::new(partition, offsets.clone(), positions.clone(), index.clone());
        let mut record_batch_or_loss = |found| {
            all.push(match found {
                Found::Batch(it, at) => (it.base_offset..it.end_offset().unwrap(), Some(at)),
                Found::Lost(lost) => (lost.offsets, None),
            });
        };
        log.chunks(chunk).for_each(|bytes| walk.feed(bytes, &mut record_batch_or_loss));
        walk.finish(&mut record_batch_or_loss);
        all
    };
    let whole = walk(usize::MAX);
    assert_eq!(walk(1 + 3 * usize::from(chunk)), whole);
    let end = whole.iter().fold(base, |next, (range, _)| {
        assert!(range.start == next && !range.is_empty(), "{whole:?}");
        range.end
    });
    assert_eq!(end, offsets.end);
}
