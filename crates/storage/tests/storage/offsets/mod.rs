//! Stored consumer offsets.

mod consumers;
mod consumers_meanwhile;
mod full_disk;
mod offsets_settle;
mod offsets_unread;
