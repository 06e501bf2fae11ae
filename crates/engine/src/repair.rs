//! Finding damage before a consumer does, and repairing it from another copy.
//!
//! With a [tier](crate::tier), the disk and the bucket repair each other without any setup. Another
//! copy is added with [`Log::set_repair_source`](crate::replication::Log::set_repair_source). A
//! poll that meets damage starts the repair, and is served from the other copy meanwhile. A
//! [`Scrubber`] reads everything periodically, so that damage is repaired while the other copy is
//! still sound. [`find_losses`] lists the data that no copy holds, and [`accept_loss`] accepts it
//! as lost. [`survey_losses`](crate::internal::survey_losses) also lists the accepted losses, including the messages that
//! `corelog-dump repair` has removed.
//!
//! ```
//! # fn example(client: &corelog::Client) -> std::io::Result<()> {
//! use corelog::repair::{ScrubOptions, Scrubber};
//! let scrubber = Scrubber::start(client, ScrubOptions::default())?; // weekly, until it is dropped
//! if let Some(report) = scrubber.scrub_now() {
//!     println!("{} damaged, {} repaired", report.damaged, report.repaired);
//! }
//! # Ok(())
//! # }
//! ```

pub use crate::api::losses::{accept_loss, find_losses};
pub use crate::api::scrubber::{ScrubOptions, Scrubber};
