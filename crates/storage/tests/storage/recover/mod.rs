//! Recovery after crashes and damage.

mod batch_search_cost;
mod crash_at_every_step;
mod crashes;
mod damage;
mod derived_files;
mod durable_mark;
mod externally_altered_tail;
mod first_manifest;
mod garbage_tail;
mod interrupted_twice;
mod known_damage;
mod newer_format;
mod newest_segment;
mod opening;
mod opening_costs;
mod opening_faults;
mod opening_interrupted;
mod recovery_fixtures;
mod recovery_table;
mod regressions;
mod reopening;
mod skipped_damage;
