//! How the lower layer identifies a consumer, and what its polls do at a gap.

pub use corelog_format::ConsumerKind;
pub use corelog_storage::{ConsumerKey, OnGap};
