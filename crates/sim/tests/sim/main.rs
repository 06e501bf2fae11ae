//! The simulator's default tests.

mod canaries;
#[path = "../../../storage/tests/storage/common/mod.rs"]
mod common;
mod coverage;
mod journal;
mod replica;
mod seeds;
mod simulated_day;
mod tier;
mod truncation;
mod verify_and_repair;
