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
