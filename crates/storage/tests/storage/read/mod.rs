//! Polls: read-ahead, the cache, indexes and damage.

mod batch_size_limit;
mod random_concurrent_polls;
mod concurrent_reads;
mod damaged_index;
mod imported_timestamps;
mod held_buffers;
mod many_readers;
mod read_ahead;
mod read_queue;
mod repeated_polls;
mod skipping_damage;
