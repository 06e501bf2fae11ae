//! The tests of this crate, as one program: its code is generic, and each program compiles all of it.

mod common;
mod concurrency;
mod glance;
mod gone;
mod on_shard;
mod overload;
mod polls_at_once;
mod reopening;
mod retention;
mod sending;
mod serving;
mod statistics;
mod threads;
mod waits;
