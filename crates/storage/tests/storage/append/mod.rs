//! Appends: ordering, write sizes, write budgets and open files.

mod active_files;
mod append_poll;
mod bounds;
mod concurrent_tasks;
mod large_offsets;
mod options;
mod order;
mod stable_end_offset;
mod tail_lengths;
mod write_budget;
mod write_sizes;
mod zero_checksums;
