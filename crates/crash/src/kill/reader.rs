//! A consumer that runs alongside the producers. It checks that polls return the submitted batches,
//! without gaps.

use std::collections::HashMap;
use std::thread;
use std::time::Duration;

use corelog::error::PollError;
use corelog::{Client, PartitionId, Poll};

use crate::batch_generator::verified_end_offset;
use crate::ledger::Event;

use super::writer::Workload;

const POLL_RETRY_DELAY: Duration = Duration::from_micros(300);

/// Polls random partitions until the run ends.
pub(super) fn run_reader(client: &Client, workload: &Workload) {
    let mut random = workload.rng(u64::MAX);
    let mut ends: HashMap<PartitionId, u64> = HashMap::new();
    while !workload.is_stopping() {
        let partition = random.pick(&workload.partitions);
        let from = ends.get(&partition).copied().filter(|_| !random.once_in(16));
        let bytes = random.pick(&[1, 10_000, 100_000, 1 << 20]);
        let poll = from.map_or_else(Poll::first, Poll::offset).max_bytes(bytes);
        match client.poll(partition, poll).wait() {
            Ok(records) if records.is_empty() => thread::sleep(POLL_RETRY_DELAY),
            Ok(records) => {
                match verified_end_offset(
                    workload.generator,
                    partition,
                    from.unwrap_or(0),
                    &records,
                ) {
                    Ok(end) => {
                        let known = ends.entry(partition).or_insert(0);
                        if end > *known {
                            *known = end;
                            Event::PollServed { partition, end_offset: end }.print();
                        }
                    }
                    Err(what) => {
                        return Event::Violation(format!("{partition}: a poll {what}")).print();
                    }
                }
            }
            Err(PollError::Busy) => thread::sleep(POLL_RETRY_DELAY),
            Err(PollError::Closed) => return,
            Err(error) => {
                let what = format!("{partition}: a poll from {from:?} failed: {error}");
                return Event::Violation(what).print();
            }
        }
    }
}
