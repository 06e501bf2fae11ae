//! Polls: read-ahead, the cache, indexes and damage.

mod batch_size_limit;
mod concurrent_reads;
mod damaged_index;
mod held_buffers;
mod imported_timestamps;
mod many_readers;
mod random_concurrent_polls;
mod read_ahead;
mod read_queue;
mod repeated_polls;
mod skipping_damage;

use crate::common::*;

/// Opens `count` logs in `/0/`, `/1/` and so on. Each has `batches` copies of `bytes`, none of them
/// cached.
async fn open_uncached_logs(
    shared: &Shared<SimPlatform>,
    count: u64,
    config: &LogConfig,
    bytes: &Bytes,
    batches: u64,
) -> Vec<Log> {
    let mut logs = Vec::new();
    for number in 0..count {
        let place = Location { dir: format!("/{number}").into(), ..default_location() };
        let log = open_at(shared, place.clone(), config.clone()).await;
        (0..batches).for_each(|_| _ = append(&log, bytes, Ack::Appended));
        log.close().await.unwrap();
        logs.push(open_at(shared, place, config.clone()).await);
    }
    logs
}
