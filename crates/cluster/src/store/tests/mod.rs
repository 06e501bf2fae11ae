//! Tests of the store on real engines, driven as openraft drives it.

mod bytes;
mod crashes;
mod damage;
mod footprint;
mod gaps;
mod harness;
mod log;
mod salvage;
mod snapshots;
mod stale;
mod start_offsets;
mod suite;
mod votes;
