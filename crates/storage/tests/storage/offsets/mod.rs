//! Stored consumer offsets.

mod consumers;
mod consumers_meanwhile;
mod offsets_settle;
mod offsets_unread;
