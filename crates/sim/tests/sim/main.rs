//! The simulator's default tests.

mod canaries;
#[path = "../../../storage/tests/storage/common/mod.rs"]
mod common;
mod seeds;
mod simulated_day;
mod verify_and_repair;
