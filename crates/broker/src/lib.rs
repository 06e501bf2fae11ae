//! A broker for clients of Apache Iggy's protocol 0.11, built on the `corelog` engine.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! # Request path
//!
//! | step | module | what happens |
//! | --- | --- | --- |
//! | accept | `net::listener`, `net::migration` | every shard listens on the same address; a connection may migrate to the shard that owns the partition it uses |
//! | receive | `net::poller`, `net::socket`, `net::tls` | bytes are received once, into a buffer that the engine then takes over |
//! | frame | `net::connection`, `wire::frame` | the 256-byte header is decoded, then the body is read; one frame at a time |
//! | decode | `wire::operation`, `wire::command` | the body is decoded into a command |
//! | authorize | `serve::permission_rules`, `serve::access` | the command's rule is checked against the connection's user |
//! | serve | `serve` | a batch is validated and sent to its owning shard; a poll returns views of that shard's memory |
//! | reply | `wire::response`, `wire::status`, `net::socket` | the result or error is encoded; polled batches are sent without copying |
//!
//! `clients` and `session` track connections and logins. `users` stores users, permissions and
//! tokens, and `credentials` checks passwords. `deduplication` recognises retried writes. `limits`
//! enforces memory limits and timeouts. `config` reads the options; `log`, `scrape` and `health`
//! provide logs, metrics and readiness. `backup` is the backup command and its socket. `tier` sets
//! up the object store, and `cluster` the node of a cluster. `tier_commands` restores, takes over
//! and hands over a bucket. `losses` and `tier_decision` record the decisions of an operator.
#![forbid(unsafe_code)]

mod backup;
mod broker;
mod clients;
mod cluster;
pub mod config;
mod credentials;
mod data_location;
mod deduplication;
mod file_owner;
mod health;
mod limits;
mod log;
mod losses;
mod net;
mod periodic_thread;
mod private_dir;
mod private_file;
mod process_stats;
mod root_user;
mod scrape;
mod serve;
mod session;
mod shared_state;
mod sync;
mod tier;
mod tier_commands;
mod tier_decision;
mod users;
mod wire;

#[doc(hidden)]
pub mod probe;

pub use backup::{BackupReport, back_up, scrub};
pub use broker::Broker;
pub use cluster::{ClusterOptions, administer};
pub use config::Config;
pub use limits::ClientsMay;
pub use log::{Log, LogFormat, LogLevel, log_to_stderr};
pub use losses::{LossOptions, resolve_losses};
pub use root_user::{PASSWORD_VARIABLE, RootPassword};
pub use tier::TierOptions;
pub use tier_commands::{hand_over, restore, take_over};
pub use tier_decision::TierDecision;

/// Why the broker did not start, or a command failed. Its text is the message for the operator.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
