//! Tests of the journal scanner on rings that are built, torn and damaged by hand. Sizes are
//! hard-coded, so that a layout change fails the tests.

use std::ops::Range;

use corelog_format::{
    BatchBuilder, BatchHeader, JournalHead, JournalScan, Message, journal_file_name,
    parse_journal_file_name, scan_journal,
};
use corelog_io::sim::Rng;

use crate::batches::fixtures::stamp_batch;

const RING_SIZE: u64 = 256 << 10;
const BLOCK_BYTES: u64 = 4096;
const GROUP_HEADER_LEN: u64 = 28;
const RECORD_HEADER_LEN: u64 = 48;

/// A batch of one message, whose offset identifies it in a scan.
fn build_batch(offset: u64, payload: &[u8]) -> Vec<u8> {
    stamp_batch(BatchBuilder::build([Message::new(payload)]).unwrap(), 0, offset, offset + 1)
}

#[derive(Clone)]
struct Ring {
    head: JournalHead,
    bytes: Vec<u8>,
    end_position: u64,
    next_offset: u64,
}

impl Ring {
    /// Creates an empty ring whose first group will be at position `start`.
    fn starting_at(start: u64) -> Ring {
        let sequence = 1;
        let salt = 0x1234_5678_9abc_def0;
        let shards = 1;
        let is_closed = false;
        let head = JournalHead {
            sequence,
            salt,
            size: RING_SIZE,
            start,
            synced: start,
            shards,
            is_closed,
        };
        Ring { head, bytes: vec![0; RING_SIZE as usize], end_position: start, next_offset: 0 }
    }

    /// Creates a ring with three one-block groups of two records each. The head marks the first
    /// `synced_groups` groups as synced.
    fn with_three_groups(synced_groups: u64) -> Ring {
        let mut ring = Ring::starting_at(0);
        (0..3).for_each(|_| ring.append_group(&[b"first", b"other"], 0));
        ring.head.synced = synced_groups * BLOCK_BYTES;
        ring
    }

    /// Appends a group whose header has the given `synced` position.
    fn append_group(&mut self, payloads: &[&[u8]], synced: u64) {
        let mut group = vec![0; GROUP_HEADER_LEN as usize];
        for payload in payloads {
            let batch = build_batch(self.next_offset, payload);
            let header = BatchHeader::parse(&batch).unwrap();
            group.extend(self.head.record_header(
                self.end_position + group.len() as u64,
                7,
                &header,
            ));
            group.extend(batch);
            self.next_offset += 1;
        }
        let len = group.len();
        group[..GROUP_HEADER_LEN as usize].copy_from_slice(&self.head.group_header(
            self.end_position,
            len as u32,
            synced,
        ));
        group.resize(len.next_multiple_of(BLOCK_BYTES as usize), 0);
        self.write_at(self.end_position, &group);
        self.end_position = self.head.next_group(self.end_position + len as u64);
    }

    fn write_at(&mut self, position: u64, bytes: &[u8]) {
        self.bytes[(position % RING_SIZE) as usize..][..bytes.len()].copy_from_slice(bytes);
    }

    fn with_flipped_bit(mut self, position: u64) -> Ring {
        self.bytes[(position % RING_SIZE) as usize] ^= 1;
        self
    }

    fn scan(&self) -> JournalScan {
        scan_journal(&self.head, &self.bytes, &[])
    }
}

/// Returns the base offsets of the intact records, and those of the damaged or torn records.
fn intact_and_damaged_offsets(scan: &JournalScan) -> (Vec<u64>, Vec<u64>) {
    let of = |intact| scan.records.iter().filter(move |record| record.is_intact == intact);
    (of(true).map(|r| r.base_offset).collect(), of(false).map(|r| r.base_offset).collect())
}

fn lost_position_ranges(scan: &JournalScan) -> Vec<(u64, u64)> {
    scan.lost.iter().map(|&Range { start, end }| (start, end)).collect()
}

/// The size in bytes of each record of [`Ring::with_three_groups`].
const RECORD_LEN: u64 = RECORD_HEADER_LEN + 256 + 48 + 5;

#[test]
fn scanning_an_intact_journal_returns_every_record_with_its_batch() {
    let ring = Ring::with_three_groups(3);
    let scan = ring.scan();
    assert_eq!(intact_and_damaged_offsets(&scan), (vec![0, 1, 2, 3, 4, 5], vec![]));
    assert_eq!(
        (lost_position_ranges(&scan), scan.synced, scan.end),
        (vec![], 3 * BLOCK_BYTES, 3 * BLOCK_BYTES)
    );
    let record = &scan.records[3];
    assert_eq!(
        (record.position, record.incarnation),
        (BLOCK_BYTES + GROUP_HEADER_LEN + RECORD_LEN, 7)
    );
    assert_eq!((record.base_timestamp, record.message_count), (4, 1));
    assert_eq!(ring.bytes[record.batch.clone()], build_batch(3, b"other"));
    assert_eq!(Ring::starting_at(0).scan(), JournalScan::default());
}

#[test]
fn an_incomplete_write_above_the_synced_position_is_reported_as_torn_and_not_lost() {
    // Writes may reach the disk in any order. Here the last group was written, but the previous one
    // was not.
    let mut ring = Ring::with_three_groups(1);
    ring.write_at(BLOCK_BYTES, &[0; BLOCK_BYTES as usize]);
    let scan = ring.scan();
    assert_eq!(
        (intact_and_damaged_offsets(&scan), lost_position_ranges(&scan), scan.synced),
        ((vec![0, 1, 4, 5], vec![]), vec![], BLOCK_BYTES)
    );
    assert_eq!(
        (scan.torn_from, Ring::with_three_groups(1).scan().torn_from),
        (BLOCK_BYTES, 3 * BLOCK_BYTES)
    );
    let mut ring = Ring::with_three_groups(2);
    ring.write_at(2 * BLOCK_BYTES + 512, &[0; 512]);
    let scan = ring.scan();
    assert_eq!(
        (intact_and_damaged_offsets(&scan), lost_position_ranges(&scan)),
        ((vec![0, 1, 2, 3, 4], vec![5]), vec![])
    );
    assert!(scan.records[5].position >= scan.synced);
    assert_eq!(scan.torn_from, scan.records[5].position);
}

#[test]
fn a_bit_flip_in_a_synced_record_group_is_detected_and_other_groups_stay_readable() {
    let ring = Ring::with_three_groups(3);
    let len = GROUP_HEADER_LEN + 2 * RECORD_LEN;
    for at in 0..len {
        let scan = ring.clone().with_flipped_bit(BLOCK_BYTES + at).scan();
        let expected = match at
            .checked_sub(GROUP_HEADER_LEN)
            .map(|at| (at / RECORD_LEN, at % RECORD_LEN < RECORD_HEADER_LEN))
        {
            None => ((vec![0, 1, 4, 5], vec![]), vec![(BLOCK_BYTES, 2 * BLOCK_BYTES)]),
            Some((0, true)) => (
                (vec![0, 1, 4, 5], vec![]),
                vec![(BLOCK_BYTES + GROUP_HEADER_LEN, BLOCK_BYTES + len)],
            ),
            Some((0, false)) => ((vec![0, 1, 3, 4, 5], vec![2]), vec![]),
            Some((_, true)) => (
                (vec![0, 1, 2, 4, 5], vec![]),
                vec![(BLOCK_BYTES + GROUP_HEADER_LEN + RECORD_LEN, BLOCK_BYTES + len)],
            ),
            Some((_, false)) => ((vec![0, 1, 2, 4, 5], vec![3]), vec![]),
        };
        assert_eq!(
            (intact_and_damaged_offsets(&scan), lost_position_ranges(&scan)),
            expected,
            "byte {at}"
        );
    }
    assert_eq!(
        ring.clone().with_flipped_bit(BLOCK_BYTES + len).scan(),
        ring.scan(),
        "padding is not data"
    );
}

#[test]
fn a_higher_synced_position_in_a_group_header_overrides_the_one_in_the_file_header() {
    let mut ring = Ring::with_three_groups(0).with_flipped_bit(BLOCK_BYTES);
    assert_eq!(lost_position_ranges(&ring.scan()), []);
    ring.append_group(&[b"late"], 3 * BLOCK_BYTES);
    let scan = ring.scan();
    assert_eq!(
        (lost_position_ranges(&scan), scan.synced),
        (vec![(BLOCK_BYTES, 2 * BLOCK_BYTES)], 3 * BLOCK_BYTES)
    );
}

#[test]
fn a_damaged_last_record_group_is_reported_as_lost_if_it_was_synced() {
    let scan = Ring::with_three_groups(3).with_flipped_bit(2 * BLOCK_BYTES).scan();
    assert_eq!(
        (lost_position_ranges(&scan), scan.end),
        (vec![(2 * BLOCK_BYTES, 3 * BLOCK_BYTES)], 2 * BLOCK_BYTES)
    );
}

#[test]
fn records_from_before_a_wrap_around_or_another_journal_are_ignored() {
    let mut ring = Ring {
        bytes: Ring::with_three_groups(3).bytes,
        next_offset: 100,
        ..Ring::starting_at(RING_SIZE)
    };
    assert_eq!(ring.scan().records, []);
    ring.append_group(&[b"first"], RING_SIZE);
    let scan = ring.scan();
    assert_eq!(
        (intact_and_damaged_offsets(&scan), lost_position_ranges(&scan), scan.end),
        ((vec![100], vec![]), vec![], RING_SIZE + BLOCK_BYTES)
    );
    // Only the headers were written, and they are followed by a stale valid batch of the same
    // length.
    ring.write_at(RING_SIZE + GROUP_HEADER_LEN + RECORD_HEADER_LEN, &build_batch(0, b"first"));
    assert_eq!(intact_and_damaged_offsets(&ring.scan()), (vec![], vec![100]));

    let mut other = Ring::with_three_groups(0);
    other.head.salt += 1;
    assert_eq!(other.scan().records, []);
}

#[test]
fn journal_records_embedded_in_a_message_payload_are_ignored() {
    // The payload embeds a complete group with the correct position, aligned to the second block.
    let with_embedded_group = |salt: u64| {
        let mut inner = Ring { next_offset: 666, ..Ring::starting_at(BLOCK_BYTES) };
        inner.head.salt = salt;
        inner.append_group(&[b"forged"], BLOCK_BYTES);
        let begins = (GROUP_HEADER_LEN + RECORD_HEADER_LEN + 256 + 48) as usize;
        let mut ring = Ring::starting_at(0);
        ring.append_group(&[&inner.bytes[begins..2 * BLOCK_BYTES as usize - 100]], 0);
        ring
    };
    let salt = Ring::starting_at(0).head.salt;
    assert_eq!(intact_and_damaged_offsets(&with_embedded_group(salt).scan()), (vec![0], vec![]));
    assert_eq!(with_embedded_group(0).with_flipped_bit(0).scan().records, []);
    // Control case: with the outer header damaged, an embedded group with the correct salt is
    // accepted. This shows that the previous assertion holds only because of the wrong salt.
    assert_eq!(
        intact_and_damaged_offsets(&with_embedded_group(salt).with_flipped_bit(0).scan()),
        (vec![666], vec![])
    );
}

#[test]
fn the_scan_wraps_around_the_end_of_the_ring() {
    // The last 16 blocks of the ring are too small for the largest record, and are skipped.
    let start = 3 * RING_SIZE - 18 * BLOCK_BYTES;
    let mut ring = Ring::starting_at(start);
    (0..4).for_each(|_| ring.append_group(&[b"first"], start));
    ring.head.synced = ring.end_position;
    let scan = ring.scan();
    let groups: Vec<_> =
        scan.records.iter().map(|record| record.position - GROUP_HEADER_LEN).collect();
    assert_eq!(groups, [start, start + BLOCK_BYTES, 3 * RING_SIZE, 3 * RING_SIZE + BLOCK_BYTES]);
    assert_eq!(
        (intact_and_damaged_offsets(&scan), lost_position_ranges(&scan)),
        ((vec![0, 1, 2, 3], vec![]), vec![])
    );
    let scan = ring.with_flipped_bit(start + BLOCK_BYTES).scan();
    assert_eq!(
        (intact_and_damaged_offsets(&scan).0, lost_position_ranges(&scan)),
        (vec![0, 2, 3], vec![(start + BLOCK_BYTES, 3 * RING_SIZE)])
    );
}

#[test]
fn a_closed_journal_is_scanned_only_between_its_start_and_synced_positions() {
    let mut ring = Ring::with_three_groups(2);
    (ring.head.start, ring.head.is_closed) = (BLOCK_BYTES, true);
    assert_eq!(intact_and_damaged_offsets(&ring.scan()), (vec![2, 3], vec![]));
    assert!(
        !ring.head.is_empty() && JournalHead { start: 2 * BLOCK_BYTES, ..ring.head }.is_empty()
    );
}

#[test]
fn an_unreadable_block_is_reported_as_lost_only_if_it_could_hold_records() {
    let scan_without = |block: u64| {
        let mut ring = Ring::with_three_groups(0);
        ring.write_at(block * BLOCK_BYTES, &[0xff; BLOCK_BYTES as usize]);
        lost_position_ranges(&scan_journal(&ring.head, &ring.bytes, &[block * BLOCK_BYTES]))
    };
    assert_eq!(scan_without(1), [(BLOCK_BYTES, 2 * BLOCK_BYTES)]);
    assert_eq!(scan_without(3), [(3 * BLOCK_BYTES, 4 * BLOCK_BYTES)], "the next group's position");
    assert_eq!(scan_without(9), [], "beyond a readable end");

    let mut ring = Ring::starting_at(0);
    ring.append_group(&[&[1; 9000]], 0);
    ring.write_at(BLOCK_BYTES, &[0xff; BLOCK_BYTES as usize]);
    let scan = scan_journal(&ring.head, &ring.bytes, &[BLOCK_BYTES]);
    assert_eq!(intact_and_damaged_offsets(&scan), (vec![], vec![0]));
    assert!(scan.records[0].position < scan.synced, "the record counts as damaged, not torn");
}

#[test]
fn records_missing_from_a_truncated_file_are_reported_as_lost() {
    let ring = Ring::with_three_groups(0);
    let scan = scan_journal(&ring.head, &ring.bytes[..BLOCK_BYTES as usize], &[]);
    assert_eq!(
        (intact_and_damaged_offsets(&scan).0, scan.lost[0].start),
        (vec![0, 1], BLOCK_BYTES)
    );
}

#[test]
fn arbitrary_bytes_and_lengths_never_panic() {
    let mut random = Rng::new(27);
    let noise = random.bytes(RING_SIZE as usize);
    for round in 0..500 {
        let start = random.below(1 << 40) * BLOCK_BYTES;
        let mut ring = Ring::starting_at(start);
        if round % 2 == 0 {
            ring.bytes.clone_from(&noise);
        }
        ring.head.synced += random.below(2 * RING_SIZE / BLOCK_BYTES) * BLOCK_BYTES;
        ring.head.is_closed = random.below(4) == 0;
        assert!(ring.head.is_plausible());
        // Write headers with valid checksums and random contents.
        for _ in 0..20 {
            let position = start + random.below(RING_SIZE / BLOCK_BYTES) * BLOCK_BYTES;
            let mut any = || random.next_u64() >> random.below(64);
            ring.write_at(position, &ring.head.group_header(position, any() as u32, any()));
            let mut header = BatchHeader::parse(&build_batch(0, b"")).unwrap();
            (header.batch_length, header.base_offset) = (any(), !any());
            header.message_count = any() as u32;
            ring.write_at(
                position + GROUP_HEADER_LEN,
                &ring.head.record_header(position + GROUP_HEADER_LEN, 1, &header),
            );
        }
        let len = if round % 3 == 0 { random.below(RING_SIZE) } else { RING_SIZE } as usize;
        let unreadable = [random.below(RING_SIZE / BLOCK_BYTES) * BLOCK_BYTES];
        let scan = scan_journal(&ring.head, &ring.bytes[..len], &unreadable);
        assert!(scan.records.is_sorted_by(|a, b| a.position < b.position));
        assert!(scan.records.iter().all(|record| !record.is_intact));
        assert!(scan.lost.is_sorted_by(|a, b| a.end <= b.start));
        assert!(scan.lost.iter().all(|lost| start <= lost.start && lost.end <= scan.synced));
    }
}

#[test]
fn the_newer_valid_file_header_is_used_and_out_of_range_header_fields_are_detected() {
    let old = Ring::with_three_groups(2).head;
    let new = JournalHead { sequence: 2, start: BLOCK_BYTES, shards: 3, is_closed: true, ..old };
    let picked = |b: &[u8]| JournalHead::pick(&old.encode(), b).unwrap().unwrap().0;
    assert_eq!((picked(&new.encode()), picked(&[7; 4096])), (new, old));
    for implausible in [
        JournalHead { size: 0, ..old },
        JournalHead { size: RING_SIZE + 1, ..old },
        JournalHead { size: 8 << 30, ..old },
        JournalHead { start: 3 * BLOCK_BYTES, ..old },
        JournalHead { synced: 3 * RING_SIZE, ..old },
        JournalHead { start: 1 << 63, synced: 1 << 63, ..old },
        JournalHead { shards: 0, ..old },
    ] {
        assert!(!implausible.is_plausible(), "{implausible:?}");
    }
}

#[test]
fn only_canonical_journal_file_names_are_parsed() {
    assert_eq!(journal_file_name(12), "12.journal");
    assert_eq!(parse_journal_file_name("12.journal"), Some(12));
    for name in ["012.journal", "+1.journal", ".journal", "1.journal.5", "4294967296.journal"] {
        assert_eq!(parse_journal_file_name(name), None, "{name}");
    }
}
