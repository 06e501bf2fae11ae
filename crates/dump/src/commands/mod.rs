//! The commands, one folder each, with their flags in `args.rs`.
//!
//! `args` defines the top-level command line and runs the command, and `select_args` and
//! `topic_args` define the shared selection flags. The `index` commands are in `repair`.
//! `option_rules` records what each option applies to.

pub(crate) mod args;
pub(crate) mod bucket;
pub(crate) mod decode;
pub(crate) mod diff;
pub(crate) mod extract;
pub(crate) mod follow;
pub(crate) mod hex;
pub(crate) mod journal;
pub(crate) mod ls;
pub(crate) mod offsets;
pub(crate) mod option_rules;
pub(crate) mod program_info;
pub(crate) mod repair;
pub(crate) mod select_args;
pub(crate) mod show;
pub(crate) mod stats;
pub(crate) mod topic_args;
pub(crate) mod verify;
