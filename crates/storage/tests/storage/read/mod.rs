//! Polls: read-ahead, the cache, indexes and damage.

mod batch_limit;
mod foreign_times;
mod held_buffers;
mod lying_index;
mod many_readers;
mod meanwhile_random;
mod poll_again;
mod read_ahead;
mod read_queue;
mod reads_meanwhile;
mod stepping_over;
