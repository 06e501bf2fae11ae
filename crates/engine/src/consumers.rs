//! Stored consumer offsets and consumer group membership.

pub use crate::api::groups::Groups;
pub use crate::api::member_futures::{MemberPoll, MemberStore};
pub use crate::groups::{Assignment, ClientId, GroupDetails, GroupId, Member, MemberInfo};
pub use corelog_format::ConsumerKind;
pub use corelog_storage::{ConsumerKey, HoldingConsumer, InitialHold, OnGap, ProvisionalCommit};
