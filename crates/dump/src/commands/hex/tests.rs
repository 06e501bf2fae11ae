//! A file that is cut while a batch is looked for in it: what is found stood in the file.

use std::fs::File;

use super::*;
use crate::testing::{TemporaryFile, batch};

/// Batches of one message each, of partition 0 from offset 0 on.
fn log(payloads: &[&[u8]]) -> Vec<u8> {
    payloads.iter().zip(0..).flat_map(|(payload, offset)| batch(offset, &[payload])).collect()
}

/// What `hex --offset` finds in a file of `bytes` that is `len` bytes long when it is looked at.
fn find_after_truncation(
    bytes: &[u8],
    len: usize,
    map: bool,
    offset: u64,
) -> Result<Option<FoundBatch>, Failure> {
    let file = TemporaryFile::create(&format!("hex-{len}-{map}-{offset}"), bytes);
    let access = AccessOptions { map, ..AccessOptions::default() };
    let path = file.0.clone();
    let segment = Segment::listed(path, 0);
    let mut source = Source::open(&segment.path, segment.links, access).expect("opened");
    File::options().write(true).open(&file.0).and_then(|f| f.set_len(len as u64)).expect("cut");
    let selection = Selection { offsets: offset..offset + 1, ..Selection::everything() };
    let known = SegmentFacts {
        partition_id: Some(0),
        first_offset: Some(0),
        durable_to: 0,
        time_rises_from: u64::MAX,
        is_export: false,
    };
    let hex = BatchFinder { access, segment: &segment, target: Target::Offset(offset) };
    source.retry_if_truncated(|source| hex.find(source, known, &selection))
}

#[test]
fn a_search_in_a_truncated_file_finds_only_the_remaining_bytes() {
    // Mapped pages behind the cut are gone; the second batch ends in another page than it begins.
    let bytes = log(&[b"first", &[7; 20_000], &[8; 20_000]]);
    let second = 256 + 48 + 5;
    let third = second + 256 + 48 + 20_000;
    for map in [true, false] {
        // The cut is behind what was asked for: it is shown, from a second look.
        for len in [third, third + 9_000] {
            let found = find_after_truncation(&bytes, len, map, 1)
                .expect("it is there")
                .expect("it is found");
            assert!(matches!(found.state, BatchState::Batch { base_offset: 1 }), "{map} {len}");
            assert_eq!((found.at, &found.bytes[..]), (second as u64, &bytes[second..third]));
        }
        // The cut is in it. Read, there is half a batch; mapped, zeros were given for the rest.
        let half = find_after_truncation(&bytes, second + 9_000, map, 1);
        match (map, half) {
            (true, Err(Failure::Shrank { old_len, .. })) => assert_eq!(old_len, bytes.len() as u64),
            (false, Ok(Some(half))) => {
                assert!(
                    matches!(half.state, BatchState::Damage { from, .. } if from == second as u64)
                );
                assert_eq!(half.bytes, &bytes[second..second + 9_000]);
            }
            (_, half) => panic!("{map}: {:?}", half.map(|found| found.map(|found| found.at))),
        }
        // It took all of it.
        let gone = find_after_truncation(&bytes, second, map, 1);
        let is_gone =
            matches!((map, &gone), (true, Err(Failure::Shrank { .. })) | (false, Ok(None)));
        assert!(is_gone, "{map}: {:?}", gone.map(|found| found.map(|found| found.at)));
    }
}
