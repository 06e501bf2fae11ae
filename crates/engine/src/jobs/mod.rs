//! Runs the embedder's code on a shard.
//!
//! | file | contents |
//! | --- | --- |
//! | `guests` | each shard's job queue (`Door`) and its running user tasks (`Guests`) |
//! | `run` | wraps a closure as a job and returns its result or its panic |

pub(crate) mod run;
pub(crate) mod user_tasks;
