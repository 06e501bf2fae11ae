//! Recovery after crashes and damage.

mod altered;
mod crashes;
mod damage;
mod derived_files;
mod durable_mark;
mod every_step;
mod first_mark;
mod known_damage;
mod newer_format;
mod newest_segment;
mod opening;
mod opening_costs;
mod opening_faults;
mod opening_interrupted;
mod plan_kinds;
mod recovery_table;
mod regressions;
mod reopening;
mod resync_cost;
mod rubbish;
mod skipped_damage;
mod two_starts;
