//! The crate's tests, in one binary: the code under test is generic, so each additional binary
//! would compile all of it again.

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
mod waits_churn;
