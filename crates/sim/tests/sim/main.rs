//! The simulator's default tests.

mod canaries;
#[path = "../../../storage/tests/storage/common/mod.rs"]
mod common;
mod day;
mod journal;
mod replica;
mod seeds;
mod tier;
mod verdicts;
