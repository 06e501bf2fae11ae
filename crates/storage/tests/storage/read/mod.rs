//! Polls: read-ahead, the cache, indexes and damage.

mod batch_limit;
mod concurrent_random;
mod concurrent_reads;
mod damaged_index;
mod foreign_timestamps;
mod held_buffers;
mod many_readers;
mod read_ahead;
mod read_queue;
mod repeated_polls;
mod skipping_damage;
