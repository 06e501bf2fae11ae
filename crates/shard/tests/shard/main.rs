//! The tests of this crate, as one program: its code is generic, and each program compiles all of it.

mod common;
mod concurrency;
mod inline_polls;
mod long_polls;
mod mailbox_polling;
mod on_shard;
mod overload;
mod reopening;
mod retention;
mod sending;
mod serving;
mod shard_failures;
mod statistics;
mod threads;
