//! The timed loop of one producer.

use std::time::Instant;

use hdrhistogram::Histogram;

use crate::Fault;
use crate::work::{Work, fill};

/// The timings of one producer.
pub(crate) struct Timings {
    pub(crate) begun: Instant,
    pub(crate) ended: Instant,
    pub(crate) nanos: Histogram<u64>,
}

pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("3 digits are within the crate's limits")
}

/// Passes the batches of `producer` to `append`, with their lane and first record number. The first
/// batch is not timed. `warmed_up` is called after it, even if it has failed.
pub(crate) async fn run(
    work: Work,
    producer: u32,
    warmed_up: impl Fn() -> Result<(), Fault>,
    append: impl AsyncFn(u32, u64, &[&[u8]]) -> Result<(), Fault>,
) -> Result<Timings, Fault> {
    let mut bytes = vec![0; work.record_bytes * work.records as usize];
    let (mut nanos, mut begun) = (histogram(), Instant::now());
    for batch in 0..work.batches {
        let (lane, first) = work.place(producer, batch);
        for (number, record) in (first..).zip(bytes.chunks_mut(work.record_bytes)) {
            fill(record, lane, number);
        }
        let records: Vec<&[u8]> = bytes.chunks(work.record_bytes).collect();
        let start = Instant::now();
        let result = append(lane, first, &records).await;
        if batch == 0 {
            warmed_up()?;
            begun = Instant::now();
        } else {
            nanos.record(start.elapsed().as_nanos() as u64)?;
        }
        result?;
    }
    Ok(Timings { begun, ended: Instant::now(), nanos })
}
