//! Journals: `file` reads one, `set` finds those of a directory, and `backlog` compares their records
//! with a partition's segments. `merge` reads both as one log, and `feed` reads a journal as it grows.

pub(crate) mod backlog;
pub(crate) mod feed;
pub(crate) mod file;
pub(crate) mod merge;
pub(crate) mod set;
mod superseded;
