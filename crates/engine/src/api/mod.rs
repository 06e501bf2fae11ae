//! The types that an embedder holds: engine, builder, client and shard context.
//!
//! | file | contents |
//! | --- | --- |
//! | `builder`, `engine` | opening and closing the engine |
//! | `client`, `shard_context` | calls from any thread, and from code that runs on a shard |
//! | `catalog`, `router` | streams and topics; lock-free routing for one thread |
//! | `topic_lookup` | finding and creating topics by name, for handles |
//! | `changes_in_flight` | the catalog changes that a lookup may have to wait for |
//! | `topic_creations` | group commit for new topics |
//! | `overflow_queue` | the requests of handles that wait for capacity |
//! | `groups`, `member_futures` | consumer group membership; a member's polls and stores |
//! | `stats`, `error` | engine statistics; errors of closing and reopening |
//! | `poll`, `pending_change` | poll parameters; the result of a catalog change |
//! | `hand_over` | runs an engine until all its data is uploaded to its bucket |
//! | `tail` | a partition as a stream of messages |
//! | `log`, `backup` | the primitives for replication; online backups |
//! | `scrubber` | periodic verification of all partitions |
//! | `engine_control` | state shared by all clients of one engine |
//! | `shard_main` | the main task of each shard thread |

// First, because the documentation lists the methods of `Client` in the order of these modules.
pub(crate) mod client;

pub(crate) mod backup;
pub(crate) mod builder;
pub(crate) mod catalog;
pub(crate) mod catalog_replication;
pub(crate) mod changes_in_flight;
pub(crate) mod dropped_failures;
pub(crate) mod engine;
pub(crate) mod engine_control;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod hand_over;
pub(crate) mod log;
pub(crate) mod losses;
pub(crate) mod member_futures;
pub(crate) mod overflow_queue;
pub(crate) mod pending_change;
pub(crate) mod poll;
mod reopener;
pub(crate) mod router;
pub(crate) mod scrubber;
pub(crate) mod shard_context;
pub(crate) mod shard_main;
pub(crate) mod stats;
pub(crate) mod tail;
pub(crate) mod topic_creations;
mod topic_lookup;
