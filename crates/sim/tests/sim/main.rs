//! The simulator's default tests. `canaries.rs` is a binary of its own because it needs a feature.

mod canaries;
#[path = "../../../storage/tests/storage/common/mod.rs"]
mod common;
mod day;
mod journal;
mod replica;
mod seeds;
mod tier;
mod verdicts;
