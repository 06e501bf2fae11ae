//! The types that an embedder holds: engine, builder, client and shard context.
//!
//! | file | contents |
//! | --- | --- |
//! | `builder`, `engine` | opening and closing the engine |
//! | `client`, `context` | calls from any thread, and from code that runs on a shard |
//! | `poll`, `change` | poll parameters; the result of a catalog change |
//! | `control` | state shared by all clients of one engine |
//! | `shard_main` | the main task of each shard thread |

pub(crate) mod builder;
pub(crate) mod change;
pub(crate) mod client;
pub(crate) mod context;
pub(crate) mod control;
pub(crate) mod engine;
pub(crate) mod poll;
pub(crate) mod shard_main;
