//! Disk errors, slow disks and panics.

mod corrupted_reads;
mod io_errors;
mod partition_creation;
mod read_errors;
mod slow_io;
mod resource_exhaustion;
mod panics;
mod timestamps_after_fault;
