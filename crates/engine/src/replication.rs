//! Primitives for replicating logs. The unit is the stamped batch, whose partition, offset and
//! timestamp are already assigned, so replicas are identical byte for byte.
//!
//! ```
//! # use corelog::{Ack, Client, PartitionId, Poll};
//! # fn example(source: &Client, copy: &Client, id: PartitionId) -> Result<(), Box<dyn std::error::Error>> {
//! let (source, copy) = (source.log(id), copy.log(id));
//! let records = source.read_batches(Poll::offset(copy.bounds().wait()?.end)).wait()?;
//! for batch in records.batches() {
//!     copy.append_stamped(batch?.bytes().to_vec(), Ack::Durable).wait()?;
//! }
//! copy.set_visible(records.next_offset()).wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! | | ordinary engine | [`EngineBuilder::replica`](crate::EngineBuilder::replica) |
//! | --- | --- | --- |
//! | [`Client::append`](crate::Client::append) | accepted | refused; a leader uses [`stamp`](crate::internal::stamp) and [`Log::append_stamped`] |
//! | visible messages | all | those below [`Log::set_visible`]; none after opening |
//! | [`Log::truncate_to`] | removes nothing, since visible messages are never replaced | down to the visible end |
//! | [`Log::reset_to`] | to the end or beyond | to the visible end or beyond |
//!
//! Agreeing on the log is the embedder's task. The example `mirror.rs` copies one engine into
//! another, and the crate `corelog-cluster` does it with Raft, as a [state
//! machine](crate::EngineBuilder::state_machine).
//!
//! To replicate the catalog, start every node from one [export](crate::streams::Catalog::export).
//! On the leader, [`Catalog::proposing`](crate::streams::Catalog::proposing) turns each change into
//! a [`Proposal`](crate::internal::Proposal). Plan one at a time, replicate its rows, and
//! [apply](crate::streams::Catalog::apply) them on every node.

pub use crate::api::log::Log;
