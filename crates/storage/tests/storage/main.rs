//! The tests of this crate, as one program: its code is generic, and each program compiles all of it.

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
