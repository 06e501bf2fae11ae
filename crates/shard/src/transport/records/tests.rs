//! Tests of `Records` with slices split at arbitrary points: the same batches are returned, and
//! only data that spans slices is copied.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::{BatchBuilder, Message};
use corelog_storage::Served;

use super::*;

/// A producer batch of `messages` messages of `bytes` bytes each.
fn batch(messages: u128, bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for id in 0..messages {
        builder.push(Message::new(&vec![id as u8; bytes]).id(id)).unwrap();
    }
    builder.finish().unwrap()
}

fn records(slices: Vec<Bytes>) -> Records {
    let pieces = slices.into_iter().map(Piece::<Vec<u8>>::Copied).collect();
    let served = Served::FromMemory;
    let polled = Polled {
        pieces,
        messages: 9,
        first_offset: Some(4),
        next_offset: 13,
        end_offset: 20,
        served,
        commit: None,
    };
    Records::from_poll_result(polled, &CopyOut)
}

/// A stand-in for a shard's buffer. Its reference count shows whether it is still held.
struct RefCountedBuffer(Arc<Vec<u8>>);

impl AsRef<[u8]> for RefCountedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A lender that counts its calls.
struct CountingLender(Rc<Cell<usize>>);

impl Lend<Vec<u8>> for CountingLender {
    fn lend(&self, bytes: Vec<u8>, range: Range<usize>) -> Bytes {
        self.0.set(self.0.get() + 1);
        Bytes::from(bytes).slice(range)
    }
}

#[test]
fn batches_are_returned_whole_wherever_the_slices_are_split() {
    let batches = [batch(1, 0), batch(3, 100), batch(2, 7)];
    let all: Vec<u8> = batches.concat();
    for first in 0..=all.len() {
        for second in [first, first + 1, first + 255, first + 256, all.len()] {
            let second = second.clamp(first, all.len());
            let cut = [&all[..first], &all[first..second], &all[second..]];
            let records = records(cut.map(Bytes::copy_from_slice).to_vec());
            assert_eq!(records.len(), all.len());
            let mut start = 0;
            let mut found = records.batches();
            for expected in &batches {
                let end = start + expected.len();
                let straddles = [first, second].iter().any(|cut| (start + 1..end).contains(cut));
                let batch = found.next().unwrap().unwrap();
                assert_eq!(batch.bytes(), &expected[..], "cut at {first} and {second}");
                assert_eq!(batch.is_copied(), straddles, "cut at {first} and {second}");
                assert_eq!(batch.header().batch_length, expected.len() as u64);
                batch.verify().unwrap();
                assert_eq!(
                    batch.open().unwrap().frames().len(),
                    batch.verify().unwrap().frames().len()
                );
                start = end;
            }
            assert!(found.next().is_none());
        }
    }
}

#[test]
fn converting_a_poll_result_takes_leases_only_for_bytes_in_shard_buffers() {
    let bytes = batch(1, 10);
    let mut header = Box::new([0; BATCH_HEADER_LEN]);
    header.copy_from_slice(&bytes[..BATCH_HEADER_LEN]);
    let mut buffer = vec![0xEE; 3];
    buffer.extend_from_slice(&bytes[BATCH_HEADER_LEN..]);
    let range = 3..buffer.len();
    let pieces = vec![
        Piece::Header(header),
        Piece::View { bytes: buffer, range },
        Piece::Copied(Bytes::new()),
        Piece::Copied(Bytes::from(bytes.clone())),
    ];
    let lent = Rc::new(Cell::new(0));
    let served = Served::FromMemory;
    let polled = Polled {
        pieces,
        messages: 2,
        first_offset: Some(0),
        next_offset: 2,
        end_offset: 2,
        served,
        commit: None,
    };
    let records = Records::from_poll_result(polled, &CountingLender(Rc::clone(&lent)));
    assert_eq!(lent.get(), 1);
    assert_eq!(records.slices().len(), 3, "an empty piece is no slice");
    let found: Vec<_> = records.batches().map(Result::unwrap).collect();
    assert_eq!((found[0].bytes(), found[1].bytes()), (&bytes[..], &bytes[..]));
    assert!(found[0].is_copied() && !found[1].is_copied());
    assert_eq!(records.into_slices().concat(), [&bytes[..], &bytes[..]].concat());
}

#[test]
fn owned_records_use_one_slice_and_keep_their_offsets_and_count() {
    let all = [batch(2, 5), batch(1, 9)].concat();
    let buffer = Arc::new(all.clone());
    let lent = Bytes::from_owner(RefCountedBuffer(Arc::clone(&buffer)));
    let records = records(vec![lent.slice(..300), lent.slice(300..)]);
    drop(lent);
    let owned = records.to_owned();
    assert_eq!(Arc::strong_count(&buffer), 2);
    drop(records);
    assert_eq!(Arc::strong_count(&buffer), 1, "the shard's memory is not held any more");
    assert_eq!(owned.slices().concat(), all);
    assert_eq!(owned.slices().len(), 1);
    assert_eq!((owned.messages(), owned.first_offset()), (9, Some(4)));
    assert_eq!((owned.next_offset(), owned.end_offset()), (13, 20));
    assert!(owned.batches().all(|batch| !batch.unwrap().is_copied()));
}

#[test]
fn records_made_from_an_empty_slice_are_empty() {
    let records = records(vec![Bytes::new()]);
    assert!(records.is_empty() && records.slices().is_empty());
    assert_eq!((records.len(), records.batches().count()), (0, 0));
    assert!(records.to_owned().is_empty());
}

#[test]
fn an_invalid_batch_ends_iteration_with_an_error_at_its_position() {
    let mut all = [batch(1, 4), batch(1, 4)].concat();
    let second = all.len() / 2;
    for (at, len) in [(second + 32, all.len()), (0, second + 300), (0, second + 100)] {
        let mut bytes = all[..len].to_vec();
        if at > 0 {
            bytes[at] = 0xFF;
        }
        let records = records(vec![Bytes::from(bytes)]);
        let mut found = records.batches();
        found.next().unwrap().unwrap();
        let error = found.next().unwrap().unwrap_err();
        assert!(error.at >= second as u64, "{error}");
        assert!(found.next().is_none());
    }
    all[second + 256 + 48] ^= 1;
    let records = records(vec![Bytes::from(all)]);
    let flipped = records.batches().nth(1).unwrap().unwrap();
    flipped.open().unwrap();
    flipped.verify().unwrap_err();
}

#[test]
fn only_a_message_that_straddles_slices_is_copied() {
    let all = Bytes::from([batch(3, 100), batch(2, 7)].concat());
    let frames = [256..404, 404..552, 552..700, 956..1011, 1011..1066];
    let payloads = [vec![0; 100], vec![1; 100], vec![2; 100], vec![0; 7], vec![1; 7]];
    for first in 0..=all.len() {
        for second in [first, first + 1, first + 60].map(|cut| cut.min(all.len())) {
            let slices = vec![all.slice(..first), all.slice(first..second), all.slice(second..)];
            let read: Vec<_> = records(slices).into_iter().map(Result::unwrap).collect();
            assert_eq!(read.iter().map(Record::offset).collect::<Vec<_>>(), [4, 5, 6, 7, 8]);
            for ((record, frame), payload) in read.iter().zip(&frames).zip(&payloads) {
                assert_eq!(record.payload(), &payload[..]);
                let is_cut = [first, second].iter().any(|&at| frame.start < at && at < frame.end);
                let is_shared = all.as_ptr_range().contains(&record.payload().as_ptr());
                assert_eq!(is_shared, !is_cut, "{frame:?} cut at {first} and {second}");
            }
        }
    }
}

#[test]
fn a_damaged_layout_ends_message_iteration_with_one_error() {
    let valid = batch(2, 10);
    let ends_in_one_error = |bytes: Vec<u8>| {
        let read: Vec<_> = records(vec![bytes.into()]).iter().collect();
        let (last, before) = read.split_last().unwrap();
        last.is_err() && before.iter().all(Result::is_ok)
    };
    assert!((1..valid.len()).all(|len| ends_in_one_error(valid[..len].to_vec())));
    // Damage each byte of the two length fields and the reserved field, in both frames.
    for at in [256, 314].into_iter().flat_map(|frame| frame + 32..frame + 48) {
        let mut damaged = valid.clone();
        damaged[at] ^= 0x82;
        assert!(ends_in_one_error(damaged), "byte {at}");
    }
}
