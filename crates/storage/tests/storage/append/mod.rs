//! Appends: order, shapes of writes, budgets and open files.

mod active_files;
mod append_poll;
mod bounds;
mod end_stays;
mod far_offsets;
mod options;
mod order;
mod room;
mod tail_lengths;
mod tasks_meet;
mod write_shapes;
mod zero_checksums;
