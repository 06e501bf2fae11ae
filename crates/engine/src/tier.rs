//! Tiered storage: sealed segments move to an object store, from which a lost node can be restored.
//!
//! The crate `corelog-tier` has the stores. `docs/tiering.md` describes operation and failures.
//!
//! ```no_run
//! # fn example(store: impl corelog::internal::store::ObjectStore + Send + Sync)
//! # -> Result<(), Box<dyn std::error::Error>> {
//! use corelog::Engine;
//! use corelog::tier::{Tier, restore};
//! // let store = corelog_tier::Store::open("s3://bucket/node-1")?;
//! let tier = Tier::new(store).local_bytes(4 << 30);
//! let engine = Engine::builder("/var/lib/corelog").tier(tier.clone()).open()?;
//!
//! // On another machine, after the loss of this one:
//! for (partition, log) in restore("/var/lib/corelog", &tier)?.partitions {
//!     println!("{partition} continues at offset {}", log?.end);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Appends wait for the store only once, when their partition was just opened, and continue if it
//! is unavailable. A poll of evicted messages then fails with `Io`; it never skips them.
//!
//! | Situation | Procedure |
//! | --- | --- |
//! | The directory is lost | [`restore`]; for a drill, [`restore_read_only`](crate::internal::restore_read_only) |
//! | The directory is a backup or an older copy, or is fenced | [`take_over`](crate::internal::take_over) |
//! | The node is moving to another machine | [`hand_over`](crate::internal::hand_over), then [`restore`] |

pub use crate::lifecycle::tier::restore::restore;
pub use crate::lifecycle::tier::settings::Tier;
