//! Appends: ordering, write sizes, write budgets and open files.

mod append_and_poll;
mod concurrent_tasks;
mod large_offsets;
mod options;
mod resource_bounds;
mod stable_end_offset;
mod sync_order;
mod tail_lengths;
mod visibility;
mod write_budget;
mod write_handle_limit;
mod write_sizes;
mod zero_checksums;
