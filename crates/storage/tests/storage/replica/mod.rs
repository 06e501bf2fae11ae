//! Replica logs: appends of batches whose offset and timestamp a leader has assigned, the visible
//! end (the offset up to which consumers may read), truncation and resets.

mod append_and_visibility_rules;
mod crashes;
pub(crate) mod holes;
mod regressions;
mod repair;

use corelog_storage::{AdmittedBatch, Cut, OpenReport};

use crate::common::*;

const MESSAGES_PER_BATCH: u64 = 2;

async fn open_replica(sim: &Sim) -> (Log, OpenReport) {
    let shared = default_shared(sim);
    shared.open_as_replicas();
    Log::open(shared, default_location(), small_segment_config()).await.unwrap()
}

/// Returns the batch that the leader of `term` stored at `offset`. Four batches fill a segment.
/// Later terms have earlier timestamps.
fn leader_batch(term: u64, offset: u64) -> Bytes {
    let time = 1_000 * (offset + 1) - term;
    let bytes = batch(term << 32 | offset, &[150_000; MESSAGES_PER_BATCH as usize]);
    stamp_batch_header(&bytes, PARTITION_ID, offset, time)
}

pub(crate) async fn append_from_leader(log: &Log, bytes: &Bytes) -> Result<Appended, AppendError> {
    let reply = AppendReply::default();
    let batch = AdmittedBatch::admit(bytes.clone()).unwrap().already_stamped();
    log.append(batch, Ack::Durable, reply.clone());
    log.flush(Ack::Durable).await.unwrap();
    reply.get().unwrap()
}

/// Appends the batches of `term` up to `end`, and returns their bytes.
pub(crate) async fn append_up_to(log: &Log, term: u64, end: u64) -> Vec<u8> {
    let mut all = Vec::new();
    for offset in (log.bounds().end..end).step_by(MESSAGES_PER_BATCH as usize) {
        let bytes = leader_batch(term, offset);
        append_from_leader(log, &bytes).await.unwrap();
        all.extend_from_slice(&bytes);
    }
    all
}

/// Returns the bytes of every batch in the log, including those beyond the visible end.
pub(crate) async fn read_whole_log(log: &Log) -> Vec<u8> {
    let mut all = Vec::new();
    let mut next = log.bounds().start;
    while next < log.bounds().end {
        let read = log.read_batches(query(From::Offset(next), u32::MAX, 1 << 20)).await.unwrap();
        read.pieces.iter().for_each(|piece| all.extend_from_slice(piece.as_ref()));
        next = read.next_offset;
    }
    all
}

async fn truncate_or_reset(log: &Log, cut: Cut) -> Log {
    let (log, report) = log.cut(log.plan_cut(cut).await.unwrap()).await.unwrap();
    assert_eq!((report.row, report.recovered_batches, report.cut_bytes), ("whole", 0, 0));
    log
}
