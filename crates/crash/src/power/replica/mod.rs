//! Power cuts under a replica, or an ordinary log with a journal, that is truncated, reset, trimmed and backed up.
//!
//! The recorded process runs a seeded script in lockstep with the harness. For every trace
//! position, the harness therefore knows which steps were acknowledged and which step was running.
//!
//! | module | purpose |
//! | --- | --- |
//! | `script` | the steps generated from a seed, and the expected log after each |
//! | `process` | the recorded process, and the process that checks an image |
//! | `ordinary_log` | their appends and reads, if the log is not a replica |
//! | `round` | records a script, cuts the power and has each image checked |

mod ordinary_log;
mod process;
mod round;
mod script;

pub use process::run_recorded_replica;
pub(super) use process::verify_after_power_cut;
pub use round::{ReplicaStats, run_round};

pub(super) fn step_count(seed: u64) -> usize {
    script::Script::generate(seed).steps.len()
}
