//! The timed loop of one producer.

use std::time::Instant;

use hdrhistogram::Histogram;

use crate::BoxError;
use crate::workload::{Workload, fill_record};

/// The timings of one producer.
pub(crate) struct Timings {
    pub(crate) started_at: Instant,
    pub(crate) ended_at: Instant,
    pub(crate) latency_nanos: Histogram<u64>,
}

pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("3 digits are within the crate's limits")
}

/// Passes the batches of `producer` to `append`, each with the id of its record sequence and the
/// number of its first record. The first batch is a warm-up and is not timed. `warmed_up` is called
/// after that batch, even if it failed.
pub(crate) async fn run_timed_appends(
    workload: Workload,
    producer: u32,
    warmed_up: impl Fn() -> Result<(), BoxError>,
    append: impl AsyncFn(u32, u64, &[&[u8]]) -> Result<(), BoxError>,
) -> Result<Timings, BoxError> {
    let mut bytes = vec![0; workload.record_bytes * workload.records_per_batch as usize];
    let mut latency_nanos = histogram();
    let mut begun = Instant::now();
    for batch in 0..workload.batches_per_producer {
        let (sequence_id, first) = workload.sequence_and_first_record_of_batch(producer, batch);
        for (number, record) in (first..).zip(bytes.chunks_mut(workload.record_bytes)) {
            fill_record(record, sequence_id, number);
        }
        let records: Vec<&[u8]> = bytes.chunks(workload.record_bytes).collect();
        let start = Instant::now();
        let result = append(sequence_id, first, &records).await;
        if batch == 0 {
            warmed_up()?;
            begun = Instant::now();
        } else {
            latency_nanos.record(start.elapsed().as_nanos() as u64)?;
        }
        result?;
    }
    Ok(Timings { started_at: begun, ended_at: Instant::now(), latency_nanos })
}
