//! Tests of the store on real engines, driven as openraft drives it.

mod golden_bytes;
mod crashes;
mod damage;
mod space_estimates;
mod snapshot_gaps;
mod harness;
mod log;
mod salvage;
mod snapshots;
mod stale_directories;
mod start_offsets;
mod openraft_suite;
mod votes;
