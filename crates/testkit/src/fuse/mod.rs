//! A FUSE disk that passes operations through to a directory and injects faults on demand.
//!
//! | file | contents |
//! | --- | --- |
//! | `fs` | the file system, and mounting it |
//! | `rules` | which operation on which file fails or is delayed |
//! | `inodes` | inodes for the files of the backing directory |

mod fs;
mod inodes;
mod rules;

pub use fs::{FuseDisk, WatchdogGuard};
pub use rules::{AffectedOccurrences, FaultResponse, FileRole, Op, Rule};
