//! Reads journals. `file` reads one journal, `directory` finds all journals in a directory, and
//! `backlog` compares their records with a partition's segments. `merge` reads a backlog and the
//! segments as one log, and `follower` reads a journal as it grows.

pub(crate) mod backlog;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod follower;
pub(crate) mod merge;
mod reassigned_offsets;
