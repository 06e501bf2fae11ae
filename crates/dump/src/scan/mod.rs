//! Interprets the files of a partition.
//!
//! `walk` verifies the batches of one segment and uses `resync` to continue after damage; `seek`
//! and `reverse` choose where to start and in which direction; `visit` applies a selection
//! (`select`) across segments, while `gap_detection` reports missing offsets; `cursor` and
//! `merge_newest_first` read partitions side by side. The other modules read indexes, the manifest,
//! consumer offsets, journals and the catalog.

pub(crate) mod catalog;
pub(crate) mod cursor;
pub(crate) mod durable_mark;
pub(crate) mod gap_detection;
pub(crate) mod headers;
pub(crate) mod index_build;
pub(crate) mod index_check;
pub(crate) mod journal;
pub(crate) mod merge_newest_first;
pub(crate) mod metadata_files;
pub(crate) mod offset_parsing;
pub(crate) mod partial_batch;
pub(crate) mod partition_identity;
pub(crate) mod partition_watcher;
pub(crate) mod resync;
pub(crate) mod reverse;
pub(crate) mod seek;
pub(crate) mod select;
pub(crate) mod tiered;
pub(crate) mod time_range;
pub(crate) mod topics;
pub(crate) mod visible_start;
pub(crate) mod visit;
pub(crate) mod walk;
