//! The bit-rot harness: injects one fault at a time into an idle data directory, such as a flipped
//! bit or a misplaced file, and then opens it with the engine.
//!
//! | module | purpose |
//! | --- | --- |
//! | `reference_dir` | the undamaged data directory, written by a child process that shuts down or is killed |
//! | `corruption` | faults that flip a bit or zero a sector |
//! | `file_fault` | faults that remove, swap, duplicate, truncate, extend or replace a file |
//! | `journal_fault` | faults in a journal, whose records `journal` locates |
//! | `expected_damage` | computes which data a fault is allowed to lose |
//! | `working_copy` | the copy of the directory that is damaged, and restored for the next case |
//! | `checker` | reads each partition by offset and by time, and appends to it, after each startup |
//! | `dump_tool` | runs `corelog-dump verify`, whose result must agree with the engine's |
//! | `campaign` | runs the cases; those that damage different partitions share an engine startup |
//!
//! Each case has a one-line text form that replays it. The requirements are:
//!
//! - Each batch is served byte for byte, or its damage is reported.
//! - A consumer that skips the damage gets all other batches, and other partitions are unaffected.
//! - Offsets are not reused, timestamps do not go back, and nothing panics or hangs.

mod campaign;
mod case;
mod checker;
mod corruption;
mod dump_tool;
mod expected_damage;
mod file_fault;
mod journal;
mod journal_fault;
mod reference_dir;
mod working_copy;

pub use campaign::{Campaign, CampaignStats, CaseFailure};
pub use case::FaultCase;
pub use reference_dir::{ReferenceDir, WriterExit, write_reference_dir};
