//! Tests of the broker over real sockets and on real files.

mod acknowledgements;
mod backup;
mod cluster;
mod configuration;
mod consumers;
#[cfg(target_arch = "x86_64")]
mod copies;
mod data_location;
mod delivery;
mod deployment;
mod exposition;
mod flood;
mod fuzzed_frames;
mod groups;
mod invalid_requests;
mod journal;
mod limits;
mod login_required;
mod memory;
mod migration;
mod names;
mod operating;
mod permissions;
mod probes;
mod program;
mod progress;
mod recorded_traffic;
mod replay;
mod reply_fields;
mod retried_writes;
mod sdk_versions;
mod stopping;
mod subcommands;
#[path = "../support/mod.rs"]
mod support;
mod tier;
mod tls;
mod tokens;
mod topic_metrics;
mod users;

use support::{accounts, client, launch, messages, nodes, test_broker};
