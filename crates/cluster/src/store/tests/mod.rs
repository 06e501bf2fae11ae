//! The store on real engines, driven as openraft drives it.

mod bytes;
mod crashes;
mod damage;
mod footprint;
mod gaps;
mod log;
mod rig;
mod salvage;
mod snapshots;
mod stale;
mod starts;
mod suite;
mod votes;
