//! The integration tests of this crate. They form one binary, because the crate's code is generic
//! and every test binary would compile all of it again.

mod append;
mod common;
mod fault;
mod journal;
mod offsets;
mod read;
mod recover;
mod replica;
mod retain;
mod slow_disk;
mod tier;
