//! Repair from a `RepairSource` that the application supplies, and scrubs of a log that has no such
//! source.

use std::pin::Pin;
use std::sync::Arc;

use corelog_format::tier::Fork;
use corelog_storage::{RepairSource, SourceError};

use crate::common::*;

/// A repair source that holds batches, each with its end offset.
struct InMemoryRepairSource(Vec<(u64, Bytes)>);

impl InMemoryRepairSource {
    /// Copies the batches of `model`. Adds `shift_us` to the timestamps from offset `fork` on, to
    /// simulate a diverged log.
    fn from_model(model: &LogModel, fork: u64, shift_us: u64) -> InMemoryRepairSource {
        let ends =
            model.batches.iter().skip(1).map(|(_, at)| at.base_offset).chain([model.end_offset()]);
        let stored = model.batches.iter().map(|(bytes, at)| {
            let shift_us = if at.base_offset >= fork { shift_us } else { 0 };
            stamp_batch_header(bytes, PARTITION_ID, at.base_offset, at.base_timestamp + shift_us)
        });
        InMemoryRepairSource(ends.zip(stored).collect())
    }
}

impl RepairSource for InMemoryRepairSource {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        let batch = self.0.iter().find(|(end, _)| *end > offset).map(|(_, batch)| batch.clone());
        Box::pin(std::future::ready(batch.ok_or(SourceError::Behind)))
    }
}

#[test]
fn missing_files_and_the_active_segment_are_repaired_from_a_peer() {
    simulate(1, async |sim| {
        let model =
            append_batches_and_close(sim.platform(), small_segment_config(), &[300_000; 18]).await;
        let before = segment_offsets(sim);
        before[1..3].iter().for_each(|log| sim.disk().delete(log_file(*log)).unwrap());
        let log = open(sim.platform(), small_segment_config()).await;
        sim.disk().flip_bit(log_file(*before.last().unwrap()), 1_000, 0).unwrap();
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, u64::MAX).await, (2, 0));
        log.set_repair_source(Some(Arc::new(InMemoryRepairSource::from_model(&model, 0, 0))));
        model.assert_matches(&log, &mut Rng::new(1)).await;
        sim.clock().sleep(Duration::from_secs(5)).await;
        log.set_repair_source(None);
        model.assert_matches(&log, &mut Rng::new(2)).await;
        assert_eq!(segment_offsets(sim), [&before[..], &[model.end_offset()]].concat());
    });
}

#[test]
fn a_scrub_repairs_deleted_batches_of_a_retained_segment_without_counting_them() {
    simulate(1, async |sim| {
        let model =
            append_batches_and_close(sim.platform(), small_segment_config(), &[300_000; 6]).await;
        let log = open(sim.platform(), small_segment_config()).await;
        let intact = sim.disk().contents(log_file(0)).unwrap();
        log.delete_before(2).await.unwrap();
        log.set_repair_source(Some(Arc::new(InMemoryRepairSource::from_model(&model, 0, 0))));
        sim.disk().flip_bit(log_file(0), 1_000, 0).unwrap();
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, u64::MAX).await, (0, 0));
        assert!(sim.disk().contents(log_file(0)).unwrap() == intact);
    });
}

#[test]
fn a_damaged_or_possibly_diverged_repair_source_is_not_used() {
    for case in ["sound", "other next batch", "recorded fork", "too late", "damaged"] {
        simulate(1, async |sim| {
            let model =
                append_batches_and_close(sim.platform(), small_segment_config(), &[300_000; 6])
                    .await;
            let offset = model.batches[1].1.base_offset;
            sim.disk().flip_bit(log_file(0), model.batches[0].0.len() as u64 + 1_000, 0).unwrap();
            let mut peer = match case {
                "other next batch" => InMemoryRepairSource::from_model(&model, offset, 1),
                "too late" => InMemoryRepairSource::from_model(&model, offset, 60_000_000),
                _ => InMemoryRepairSource::from_model(&model, 0, 0),
            };
            peer.0.truncate(if case == "other next batch" { 3 } else { 2 });
            match case {
                "recorded fork" => sim
                    .disk()
                    .put(partition_file(Fork { offset, epoch: 1 }.file_name()), &[])
                    .unwrap(),
                "damaged" => peer.0[1].1.truncate(9_000),
                _ => {}
            }
            let log = open(sim.platform(), small_segment_config()).await;
            log.set_repair_source(Some(Arc::new(peer)));
            let polled = poll(&log, From::Offset(offset), 1, 1).await;
            assert_eq!(matches!(polled, Err(PollError::Corrupt { .. })), case != "sound", "{case}");
            sim.clock().sleep(Duration::from_secs(5)).await;
            assert_eq!(log.stats().repaired_segments, u64::from(case == "sound"), "{case}");
        });
    }
}

#[test]
fn a_scrub_respects_its_rate_limit_and_replaces_a_lost_manifest() {
    let sim = Sim::new(1);
    let manifest = manifest_path();
    sim.run(async {
        let model =
            append_batches_and_close(sim.platform(), small_segment_config(), &[300_000; 10]).await;
        let bytes: usize = model.batches.iter().map(|(bytes, _)| bytes.len()).sum();
        let log = open(sim.platform(), small_segment_config()).await;
        let began_us = sim.clock().now_us();
        sim.disk().delete(&manifest).unwrap();
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, bytes as u64 / 10).await, (1, 1));
        assert_eq!((sim.clock().now_us() - began_us) / 1_000_000, 10);
        assert!(sim.disk().exists(&manifest));
    });
}

#[test]
fn a_scrub_rewrites_damaged_consumer_offsets() {
    let sim = Sim::new(1);
    let file = partition_file("consumer_offsets");
    sim.run(async {
        append_batches_and_close(sim.platform(), small_segment_config(), &[1_000; 3]).await;
        let log = open(sim.platform(), small_segment_config()).await;
        for offset in [0, 1] {
            log.store_offset(consumer(1), offset, Ack::Durable).await.unwrap();
        }
        sim.disk().flip_bit(&file, 4_096 + 50, 0).unwrap();
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, u64::MAX).await, (1, 1));
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, u64::MAX).await, (0, 0));
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(1));
    });
}
