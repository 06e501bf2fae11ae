//! The batch: the single format of messages, both on the wire and on disk.
//!
//! The modules follow a batch's life cycle. `builder` creates a batch, and `admit` validates it and
//! stamps it with its partition, offset and time. `unverified` parses bytes from a disk or a
//! socket, and `verified` gives access to their frames. `slice` selects a range for a poll, and
//! `appendable` converts it back into a producer's batch. All of them build on `header`, `frame`
//! and `frame_iteration`.

mod admit;
mod appendable;
mod as_message;
mod build_error;
mod builder;
mod frame;
mod frame_iteration;
mod header;
mod message;
pub(crate) mod newer_format;
mod slice;
mod unverified;
mod verified;

pub use admit::{Admitted, admit, admit_with, build_admitted};
pub use as_message::AsMessage;
pub use build_error::BuildError;
pub use builder::BatchBuilder;
pub use frame::{FRAME_HEADER_LEN, Frame};
pub use header::{BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader};
pub use message::Message;
pub use slice::Slice;
pub use unverified::UnverifiedBatch;
pub use verified::{Batch, Frames};
