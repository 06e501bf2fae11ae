//! Stored consumer offsets.

mod consumers;
mod consumers_concurrent;
mod full_disk;
mod lowered_offsets;
mod unreadable_offsets;
mod unsynced_offsets;
