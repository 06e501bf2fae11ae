//! Fuzzes the journal scan: writes a ring, overwrites parts of it with junk or forged headers, and
//! scans it. The scan must stay in bounds, report only written batches as intact, and account for
//! every synced batch.
#![no_main]

use corelog_format::{
    BatchBuilder, BatchHeader, JOURNAL_BYTES_MIN, JOURNAL_GROUP_ROOM, JournalHead, Message, admit,
    scan_journal,
};
use libfuzzer_sys::fuzz_target;

const RING_SIZE: u64 = JOURNAL_BYTES_MIN;
const BLOCK_BYTES: u64 = 4096;

struct Ring {
    head: JournalHead,
    bytes: Vec<u8>,
    /// The position and the batch of each record that was written.
    batches_by_position: Vec<(u64, Vec<u8>)>,
}

impl Ring {
    /// Builds a ring with one group (records that are written together) for each pair of bytes in
    /// `plan`. The first byte selects the number of records, and the second their size.
    fn with_record_groups(start: u64, plan: &[u8]) -> Ring {
        let sequence = 1;
        let salt = 0x5a17;
        let shards = 1;
        let is_closed = false;
        let mut head =
            JournalHead { sequence, salt, size: RING_SIZE, start, synced: 0, shards, is_closed };
        head.start = head.next_group(start);
        let mut ring =
            Ring { head, bytes: vec![0; RING_SIZE as usize], batches_by_position: Vec::new() };
        let mut end = head.start;
        for &[records, size] in plan.as_chunks().0 {
            if end + JOURNAL_GROUP_ROOM > head.start + RING_SIZE {
                break;
            }
            let mut at = end + 28;
            for _ in 0..=records % 4 {
                let batch = build_batch(at, usize::from(size) * 32);
                let header = BatchHeader::parse(&batch).expect("a valid batch");
                let record = [&head.record_header(at, 1, &header)[..], &batch].concat();
                ring.write_at(at, &record);
                ring.batches_by_position.push((at, batch));
                at += record.len() as u64;
            }
            ring.write_at(end, &head.group_header(end, (at - end) as u32, head.start));
            end = head.next_group(at);
        }
        ring.head.synced = end;
        ring
    }

    fn write_at(&mut self, position: u64, bytes: &[u8]) {
        self.bytes[(position % RING_SIZE) as usize..]
            .iter_mut()
            .zip(bytes)
            .for_each(|(to, b)| *to = *b);
    }
}

fn build_batch(offset: u64, len: usize) -> Vec<u8> {
    let mut batch = BatchBuilder::build([Message::new(&vec![1; len])]).expect("it fits");
    let header = admit(&batch).expect("a valid batch").stamp(0, offset, 1);
    batch[..header.len()].copy_from_slice(&header);
    batch
}

fuzz_target!(|bytes: &[u8]| {
    let Some((&[flags, start, groups, cut], rest)) = bytes.split_first_chunk() else { return };
    let (plan, edits) = rest.split_at(rest.len().min(usize::from(groups % 32) * 2));
    let mut ring = Ring::with_record_groups(u64::from(start) * BLOCK_BYTES, plan);
    ring.head.is_closed = flags & 1 != 0;
    let (head, forges) = (ring.head, flags & 2 != 0);
    let mut unreadable = Vec::new();
    for edit in edits.as_chunks::<12>().0 {
        let block = head.start + u64::from(edit[1] % 64) * BLOCK_BYTES;
        let within = u64::from(u16::from_le_bytes([edit[2], edit[3]])) % BLOCK_BYTES;
        let number = u64::from_le_bytes(*edit.last_chunk().expect("eight bytes"));
        match edit[0] % 4 {
            0 if forges => {
                ring.write_at(block, &head.group_header(block, number as u32, number >> 32))
            }
            1 if forges => {
                let mut header = BatchHeader::parse(&build_batch(0, 0)).expect("a valid batch");
                (header.batch_length, header.base_offset) = (number, !(number >> 32));
                ring.write_at(block + within, &head.record_header(block + within, 1, &header));
            }
            2 => {
                ring.write_at(block, &[0xff; BLOCK_BYTES as usize]);
                unreadable.push(block % RING_SIZE);
            }
            _ => ring.write_at(block + within, &edit[4..]),
        }
    }
    unreadable.sort_unstable();
    let len = if flags & 4 != 0 { usize::from(cut) * 1021 } else { ring.bytes.len() };
    let scan = scan_journal(&head, &ring.bytes[..len], &unreadable);

    assert!(scan.synced >= head.synced && scan.torn_from >= scan.synced && scan.end >= head.start);
    assert!(scan.records.is_sorted_by(|a, b| a.position < b.position));
    assert!(scan.lost.is_sorted_by(|a, b| a.end <= b.start));
    assert!(scan.lost.iter().all(|lost| !lost.is_empty() && lost.end <= scan.synced));
    for record in scan.records.iter().filter(|record| record.is_intact) {
        let found = &ring.bytes[..len][record.batch.clone()];
        assert!(
            ring.batches_by_position
                .iter()
                .any(|(at, batch)| *at == record.position && batch == found)
        );
    }
    // The scan must either return each written record or report its position as lost. The check is
    // skipped if headers were forged, because a forged group header may make the scan skip real
    // records.
    for (at, _) in ring.batches_by_position.iter().filter(|_| !forges) {
        let is_found = scan.records.iter().any(|record| record.position == *at);
        assert!(is_found != scan.lost.iter().any(|lost| lost.contains(at)), "record at {at}");
    }
    if edits.len() < 12 && len == ring.bytes.len() {
        assert!(scan.lost.is_empty() && scan.records.iter().all(|record| record.is_intact));
    }
});
