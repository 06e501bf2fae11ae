//! Zero is a valid checksum. It never means that nothing was written.

#[path = "../../../../format/tests/batches/zero_hash.rs"]
mod zero_hash;

use crate::common::*;
use corelog_format::checksum::xxh3;
use corelog_format::{BatchBuilder, BatchHeader, Message};
use zero_hash::{XXH3_SECRET_PREFIX, force_zero_hash};

/// Bytes 32 to 47 of XXH3's secret, as two little-endian numbers.
const XXH3_SECRET_BYTES_32_TO_47: [u64; 2] = [0x78e5_c0cc_4ee6_79cb, 0x2172_ffcc_7dd0_5a82];

/// Returns the bytes that the batch checksum covers, for a batch of `messages` empty messages.
fn checksummed_bytes(batch: &[u8], messages: usize) -> Vec<u8> {
    let mut covered = [&batch[..40], &batch[48..52]].concat();
    (0..messages).for_each(|i| covered.extend_from_slice(&batch[256 + 48 * i..][..8]));
    covered
}

fn update_batch_checksum(batch: &mut [u8], messages: usize) {
    let sum = xxh3(&checksummed_bytes(batch, messages));
    batch[40..48].copy_from_slice(&sum.to_le_bytes());
}

/// Returns a producer's batch of one message whose id is chosen to make the frame checksum 0.
fn batch_with_zero_frame_checksum() -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(Message::new(&[0; 24])).unwrap();
    let mut batch = builder.finish().unwrap();
    force_zero_hash(&mut batch, 256 + 8, XXH3_SECRET_PREFIX, |batch| xxh3(&batch[256 + 8..]));
    batch[256..264].fill(0);
    update_batch_checksum(&mut batch, 1);
    batch.into()
}

#[test]
fn a_frame_whose_checksum_is_zero_is_stored_and_recovered() {
    for cache_bytes in [0, 1 << 20] {
        let sim = Sim::new(1);
        let limits = SharedLimits { cache_bytes, ..SharedLimits::default() };
        let mut model = LogModel::default();
        sim.run(async {
            let log = open_limited(sim.platform(), LogConfig::default(), limits).await;
            for (tag, ack) in [(0, Ack::Appended), (1, Ack::Written), (2, Ack::Durable)] {
                for bytes in [batch_with_zero_frame_checksum(), batch(tag, &[0])] {
                    model.append(&log, bytes, ack).await;
                }
                model.assert_matches(&log, &mut Rng::new(tag)).await;
            }
        });
        sim.disk().process_kill(1);
        for round in 0..2 {
            sim.run(async {
                let opened = try_open(sim.platform(), LogConfig::default()).await;
                let (log, report) = opened.unwrap();
                assert_eq!((report.damage, report.cut_bytes), (Vec::new(), 0));
                model.assert_matches(&log, &mut Rng::new(round)).await;
                model.append(&log, batch_with_zero_frame_checksum(), Ack::Durable).await;
                log.close().await.unwrap();
            });
            let file = sim.disk().contents(log_file(0)).unwrap();
            assert_eq!(batch_offsets_in(&file).len(), model.batches.len());
        }
    }
}

/// Chosen so that the batch checksum can be forced to 0. XXH3 sums one term per 16-byte chunk of
/// its input. With six messages, the header's two timestamps form a chunk that overlaps no other,
/// so they can be solved for the value that makes the hash 0.
const MESSAGES_PER_BATCH: usize = 6;

/// Builds a batch at `offset` whose two timestamps are chosen to make the batch checksum 0. Returns
/// the stored bytes, the bytes that the producer sent, and the append result.
fn stored_batch_with_zero_checksum(offset: u64, tag: u64) -> (Bytes, Bytes, Appended) {
    let sent = batch(tag, &[0; MESSAGES_PER_BATCH]);
    let mut stored = sent.to_vec();
    stored[..8].copy_from_slice(&u64::from(PARTITION_ID).to_le_bytes());
    stored[8..16].copy_from_slice(&offset.to_le_bytes());
    force_zero_hash(&mut stored, 16, XXH3_SECRET_BYTES_32_TO_47, |batch| {
        xxh3(&checksummed_bytes(batch, MESSAGES_PER_BATCH))
    });
    update_batch_checksum(&mut stored, MESSAGES_PER_BATCH);
    assert_eq!(stored[40..48], [0; 8]);
    let appended = appended_of(&BatchHeader::parse(&stored).unwrap());
    let mut sent = sent.to_vec();
    sent[24..32].copy_from_slice(&stored[24..32]);
    (stored.into(), sent.into(), appended)
}

#[test]
fn a_batch_whose_checksum_is_zero_is_found_by_every_lookup() {
    // Forcing the checksum to 0 yields an arbitrary timestamp, so try batches (some thousands)
    // until the timestamp is in the past.
    let mut made = (0..).map(|tag| stored_batch_with_zero_checksum(0, tag));
    let (stored, sent, appended) = made.find(|made| made.2.base_timestamp < 1 << 50).unwrap();
    let sim = Sim::new(2);
    sim.disk().put(log_file(0), &stored).unwrap();
    let mut model = LogModel { batches: vec![(sent, appended)] };
    for round in 0..3 {
        sim.run(async {
            let limits = SharedLimits { cache_bytes: 0, ..SharedLimits::default() };
            let opened = open_with_limits(sim.platform(), LogConfig::default(), limits).await;
            let (log, report) = opened.unwrap();
            assert_eq!(report.damage, []);
            for from in [From::First, From::Offset(3), From::Timestamp(appended.base_timestamp)] {
                let got = poll(&log, from, u32::MAX, 1).await.unwrap();
                assert_eq!(got.batches()[0].header().base_timestamp, appended.base_timestamp);
            }
            model.assert_matches(&log, &mut Rng::new(round)).await;
            model.append(&log, batch(90 + round, &[30]), Ack::Durable).await;
            if round == 1 {
                log.close().await.unwrap();
            }
        });
        sim.disk().process_kill(round);
        let file = sim.disk().contents(log_file(0)).unwrap();
        assert_eq!(batch_offsets_in(&file).len(), model.batches.len());
    }
}
