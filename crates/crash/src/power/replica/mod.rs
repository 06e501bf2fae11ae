//! Power cuts under a replica that is truncated, reset, trimmed and backed up.
//!
//! The recorded process runs a seeded script in lockstep with the harness, which therefore knows for
//! every place in the journal which steps were acknowledged and which one was running.
//!
//! | module | job |
//! | --- | --- |
//! | `script` | the steps of a seed, and the log after each |
//! | `process` | the recorded process, and the one that checks an image |
//! | `round` | records a script, cuts the power and has each image checked |

mod process;
mod round;
mod script;

pub use process::{verify, write};
pub use round::{ReplicaStats, has_saved_image, replay, round};
