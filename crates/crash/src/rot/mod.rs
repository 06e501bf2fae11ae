//! The bit-rot harness: injects one fault at a time into an idle data directory, such as a flipped
//! bit or a misplaced file, and then opens it with the engine.
//!
//! | step | file |
//! | --- | --- |
//! | a child process writes a reference data directory, and shuts down or is killed | `reference` |
//! | the fault is a flipped bit or a zeroed sector | `corruption` |
//! | or a file that is missing, swapped, duplicated, truncated, extended or foreign | `misplaced` |
//! | or damage to a journal, whose records `journal` locates | `journal_fault` |
//! | the data that the fault may cost is computed | `expect` |
//! | a working copy is damaged, and restored for the next case | `working` |
//! | the engine opens it twice; everything is read, by offset and by time, and appended to | `checker` |
//! | the result of `corelog-dump verify` must agree with the engine's | `dump` |
//! | cases that damage different partitions share an engine startup | `campaign` |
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
mod dump;
mod expect;
mod journal;
mod journal_fault;
mod misplaced;
mod reference;
mod working;

pub use campaign::{Campaign, CaseFailure, Summary};
pub use case::Case;
pub use reference::{Ending, ReferenceDir, write_and_wait};
