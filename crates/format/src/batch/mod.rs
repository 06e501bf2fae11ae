//! The batch: the one layout in which messages travel and rest.
//!
//! Read the files in the order of a batch's life: `builder` makes one, `admit` lets it in and
//! stamps it, `unverified` brings bytes back from a disk or a socket, `verified` reads them and
//! `slice` cuts a view for a poll, which `appendable` turns into a producer's batch again. `header`,
//! `frame` and `walk` are what they all stand on.

mod admit;
mod appendable;
mod build_error;
mod builder;
mod frame;
mod header;
mod message;
pub(crate) mod newer;
mod slice;
mod unverified;
mod verified;
mod walk;

pub use admit::{Admitted, admit, admit_with, build_admitted};
pub use build_error::BuildError;
pub use builder::BatchBuilder;
pub use frame::{FRAME_HEADER_LEN, Frame};
pub use header::{BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader};
pub use message::Message;
pub use slice::Slice;
pub use unverified::UnverifiedBatch;
pub use verified::{Batch, Frames};
