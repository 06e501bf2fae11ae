//! Tests the search for a batch in a file that is truncated after it was opened. The search must
//! return only bytes that were really in the file.

use super::*;
use crate::testing::{encode_stamped_batch, set_len, temporary_file};

/// Builds a log of partition 0 that starts at offset 0 and has one message per batch.
fn encode_log(payloads: &[&[u8]]) -> Vec<u8> {
    payloads
        .iter()
        .zip(0..)
        .flat_map(|(payload, offset)| encode_stamped_batch(offset, &[payload]))
        .collect()
}

/// Opens a file that holds `bytes`, truncates it to `len`, and then searches it as `hex --offset`
/// does.
fn find_batch_after_truncation(
    bytes: &[u8],
    len: usize,
    map: bool,
    offset: u64,
) -> Result<Option<FoundBatch>, Failure> {
    let file = temporary_file(bytes);
    let access = AccessOptions { use_mmap: map, ..AccessOptions::default() };
    let segment = Segment::from_dir_listing(file.to_path_buf(), 0);
    let mut source = Source::open(&segment.path, segment.symlink_policy, access).expect("opened");
    set_len(&file, len as u64);
    let selection = Selection { offsets: offset..offset + 1, ..Selection::everything() };
    let expectations = SegmentExpectations::new(Some(0), Some(0));
    let finder = BatchFinder { access, segment: &segment, target: SearchTarget::Offset(offset) };
    source.retry_if_truncated(|source| finder.find(source, expectations, &selection))
}

#[test]
fn a_batch_search_never_returns_bytes_that_were_truncated_after_the_file_was_opened() {
    // Truncation invalidates the mapped pages after the new end. The second batch spans several
    // pages.
    let bytes = encode_log(&[b"first", &[7; 20_000], &[8; 20_000]]);
    let second = 256 + 48 + 5;
    let third = second + 256 + 48 + 20_000;
    for map in [true, false] {
        // The file is truncated after the requested batch, which is still found.
        for len in [third, third + 9_000] {
            let found = find_batch_after_truncation(&bytes, len, map, 1)
                .expect("the search succeeds")
                .expect("the batch is found");
            assert!(matches!(found.validity, Ok(1)), "{map} {len}");
            assert_eq!((found.position, &found.bytes[..]), (second as u64, &bytes[second..third]));
        }
        // The file is truncated inside the batch. With `pread`, the search finds half a batch. With
        // mmap, the rest reads as zeros, so the search fails with `FileShrank`.
        let half = find_batch_after_truncation(&bytes, second + 9_000, map, 1);
        match (map, half) {
            (true, Err(Failure::FileShrank { old_len, .. })) => {
                assert_eq!(old_len, bytes.len() as u64)
            }
            (false, Ok(Some(half))) => {
                assert!(half.validity.is_err_and(|it| it.start_position == second as u64));
                assert_eq!(half.bytes, &bytes[second..second + 9_000]);
            }
            (_, half) => panic!("{map}: {:?}", half.map(|found| found.map(|found| found.position))),
        }
        // The truncation removes the whole batch.
        let gone = find_batch_after_truncation(&bytes, second, map, 1);
        let is_gone =
            matches!((map, &gone), (true, Err(Failure::FileShrank { .. })) | (false, Ok(None)));
        assert!(is_gone, "{map}: {:?}", gone.map(|found| found.map(|found| found.position)));
    }
}
