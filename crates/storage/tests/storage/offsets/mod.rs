//! Stored consumer offsets.

mod consumers;
mod consumers_concurrent;
mod full_disk;
mod lowered_offsets;
mod unreadable_offsets;
mod unsynced_offsets;

use corelog_format::names::CONSUMER_OFFSETS_FILE as OFFSETS_FILE;
use corelog_io::sim::FaultId;
use corelog_storage::ConsumerKey;

use crate::common::*;

/// Long enough for one more attempt to read the offsets, but not for their store in the background.
const RETRY_WAIT: Duration = Duration::from_millis(1_100);

fn fail_offsets_file_opens(sim: &Sim) -> FaultId {
    fail_all(sim, errno::EMFILE, IoOp::Open, OFFSETS_FILE)
}

/// Writes a closed log of ten messages, in which consumer 1 has stored `offset`.
async fn closed_log_with_offset(sim: &Sim, offset: u64) {
    let log = log_with_messages(sim, 10).await;
    log.store_offset(consumer(1), offset, Ack::Durable).await.unwrap();
    log.close().await.unwrap();
}

/// Returns a disk after a power cut that may have lost messages up to 39, the offset of `key`.
fn lose_log_end_below_offset(seed: u64, key: ConsumerKey) -> Sim {
    let sim = Sim::new(seed);
    sim.run(async {
        let log = log_with_messages(&sim, 3).await;
        log.flush(Ack::Durable).await.unwrap();
        append_batches(&log, 3..40, &[5_000], Ack::Appended).await;
        log.store_offset(key, 39, Ack::Durable).await.unwrap();
    });
    sim.disk().power_cut(seed);
    sim
}

/// Opens and closes the log, and returns the offset of `key`.
fn offset_after_reopening(sim: &Sim, key: ConsumerKey) -> Option<u64> {
    let log = sim.run(open(sim.platform(), small_segment_config()));
    let stored = log.consumer_offset(key).unwrap();
    sim.run(async { log.close().await.unwrap() });
    stored
}
