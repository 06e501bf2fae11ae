//! Tests of the store on real engines, driven as openraft drives it.

mod crashes;
mod damage;
mod golden_bytes;
mod harness;
mod log;
mod openraft_suite;
mod salvage;
mod snapshot_gaps;
mod snapshots;
mod space_estimates;
mod stale_directories;
mod start_offsets;
mod votes;
