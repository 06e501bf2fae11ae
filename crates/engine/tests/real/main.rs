//! The engine through its public interface, on the real disk: directories under the target
//! directory, O_DIRECT, io_uring, no mocks.

mod adopt;
mod backup;
mod callers;
mod catalog;
mod chosen;
mod consumers;
mod directories;
mod embedding;
mod emptying;
mod examples;
mod group_commit;
mod groups;
mod leaks;
mod life;
mod limits;
mod log;
mod operators;
mod order;
mod own_dir;
mod panics;
mod processes;
mod protocol;
mod refusals;
mod removed_files;
mod replication;
mod runtimes;
mod shards;
mod stale_handles;
mod statistics;
mod support;
mod topic_options;
mod upgrade;
mod views;
