//! Tests of segment file verification, on hand-written and then damaged files.

use std::fs;

use corelog_format::admit;

use super::*;
use crate::content::{BatchId, Content, Outbox, Sizes};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::work_dir::WorkDir;
use crate::work_dir::tests::test_dir;

/// Two partitions of two segments each, written by two producers.
struct SegmentFixture {
    work_dir: WorkDir,
    content: Content,
    sent: SentBatchCounts,
}

impl SegmentFixture {
    fn new(name: &str) -> SegmentFixture {
        let work_dir = test_dir(name);
        let sizes = Sizes { messages: 1..4, payload: 0..3000 };
        let content = Content::of(9, &sizes).unwrap();
        let mut fixture = SegmentFixture { work_dir, content, sent: SentBatchCounts::empty(2, 2) };
        for partition in 0..2 {
            let mut offset = 0;
            for _segment in 0..2 {
                let path = fixture.segment_path(partition, offset);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                let mut bytes = Vec::new();
                for number in 0..600 {
                    let batch = fixture.next_batch(partition, (number % 2) as u16, &mut offset);
                    bytes.extend(batch);
                }
                fs::write(path, bytes).unwrap();
            }
        }
        fixture
    }

    fn segment_path(&self, partition: u32, first_offset: u64) -> PathBuf {
        let dir = self.work_dir.round_dir(0).join(partition.to_string());
        dir.join(format!("{first_offset:020}.log"))
    }

    /// Returns a producer's next batch, encoded as the log stores it, and advances `offset`.
    fn next_batch(&mut self, partition: u32, producer: u16, offset: &mut u64) -> Vec<u8> {
        let sequence = self.sent.counts_by_producer(partition)[usize::from(producer)];
        let id = BatchId { round: 0, producer, partition, sequence };
        let batch = Outbox::new(&self.content).batch(id);
        let header = admit(&batch).unwrap().stamp(u64::from(partition), *offset, 1 + *offset);
        *offset += u64::from(self.content.message_count(id));
        self.sent.increment(producer, partition);
        [&header, &batch[BATCH_HEADER_LEN..]].concat()
    }

    fn verify(
        &self,
        sent: Option<&SentBatchCounts>,
        has_retention: bool,
    ) -> Result<PhaseStats, RunError> {
        let interrupt = Interrupt::default();
        let live = LiveCounters::default();
        let content = &self.content;
        let context = RoundContext {
            content,
            round: 0,
            poll_bytes_max: 1,
            interrupt: &interrupt,
            live_counters: &live,
        };
        let dir = &self.work_dir.round_dir(0);
        verify_segment_files(
            context,
            TopicToVerify {
                dir,
                partitions: 2,
                reader_threads: 2,
                sent,
                producers: 2,
                has_retention,
            },
        )
    }

    fn expect_mismatch(&self) -> Mismatch {
        match self.verify(Some(&self.sent), false).unwrap_err() {
            RunError::Mismatch(mismatch) => mismatch,
            error => panic!("{error}"),
        }
    }
}

#[test]
fn undamaged_segment_files_pass_verification() {
    let fixture = SegmentFixture::new("files-good");
    let stats = fixture.verify(Some(&fixture.sent), false).unwrap();
    let messages: u64 =
        (0..2).map(|partition| fixture.sent.end_offset(partition, &fixture.content, 0)).sum();
    assert_eq!(stats.messages, messages);
    let dirs = (0..2)
        .flat_map(|one| fs::read_dir(fixture.work_dir.round_dir(0).join(one.to_string())).unwrap());
    let bytes: u64 = dirs.map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
    // Each segment is larger than `BYTES_PER_READ`, so it takes several reads.
    assert!(
        stats.bytes == bytes && bytes > 4 * BYTES_PER_READ as u64,
        "{} of {bytes}",
        stats.bytes
    );
}

#[test]
fn a_flipped_byte_is_reported_with_its_file_and_position() {
    let fixture = SegmentFixture::new("files-flipped");
    let path = fixture.segment_path(1, 0);
    let good = fs::read(&path).unwrap();
    for at in [
        0,
        8,
        40,
        255,
        256,
        300,
        BYTES_PER_READ - 1,
        BYTES_PER_READ,
        BYTES_PER_READ + 77,
        good.len() - 1,
    ] {
        let mut bytes = good.clone();
        bytes[at] ^= 0x20;
        fs::write(&path, &bytes).unwrap();
        let Mismatch { partition, location, .. } = fixture.expect_mismatch();
        let location = location.unwrap();
        assert_eq!((partition, &location.path), (1, &path), "byte {at}");
        assert!(location.position <= at as u64, "byte {at}: {}", location.position);
        let message = fixture.expect_mismatch().to_string();
        assert!(message.contains("(batch at byte"), "{message}");
    }
    fs::write(&path, &good).unwrap();
    fixture.verify(Some(&fixture.sent), false).unwrap();
}

#[test]
fn truncated_missing_and_duplicated_segments_are_detected() {
    let fixture = SegmentFixture::new("files-cut");
    let first = fixture.segment_path(0, 0);
    let good = fs::read(&first).unwrap();
    fs::write(&first, &good[..good.len() - 1]).unwrap();
    assert!(
        matches!(fixture.expect_mismatch().kind, MismatchKind::InvalidBatch { .. }),
        "{}",
        fixture.expect_mismatch()
    );
    fs::write(&first, &good[..good.len() / 2 + 100]).unwrap();
    fixture.expect_mismatch();
    fs::remove_file(&first).unwrap();
    fixture.expect_mismatch();
    // With retention enabled, a log may start at any offset.
    fixture.verify(Some(&fixture.sent), true).unwrap();
    fs::write(&first, &good).unwrap();
    fs::write(fixture.segment_path(0, 999_999), &good).unwrap();
    fixture.expect_mismatch();
}

#[test]
fn a_sent_batch_that_is_not_stored_is_reported_as_missing() {
    let mut fixture = SegmentFixture::new("files-missing");
    fixture.sent.increment(1, 1);
    assert!(
        matches!(fixture.expect_mismatch().kind, MismatchKind::MissingMessages { .. }),
        "{}",
        fixture.expect_mismatch()
    );
    // Without a record of the sent batches, only the stored batches are checked.
    fixture.verify(None, false).unwrap();
}
