//! Runs the embedder's code on a shard.
//!
//! | file | contents |
//! | --- | --- |
//! | `user_tasks` | each shard's job queue (`JobQueue`) and its running user tasks (`UserTasks`) |
//! | `run` | wraps a closure as a job and returns its result or its panic |

pub(crate) mod run;
pub(crate) mod user_tasks;
