//! The records that tiered storage keeps in the bucket and beside the local files. `FORMAT.md`
//! has the layouts.

mod catalog;
mod envelope;
mod garbage;
mod history_fork;
mod local_records;
mod manifest;
mod segment_summary;
mod segment_verifier;

pub use crate::names::{
    MANIFEST_COPY_FILE, ORIGIN_FILE, OWNER_FILE, READ_ONLY_FILE, SAVED_CATALOG_FILE,
};
pub use catalog::{CATALOG_KEY, Owner, RemoteCatalog, RemotePartition};
pub use envelope::ObjectError;
pub use garbage::{Garbage, garbage_key};
pub use history_fork::{
    Fork, is_kept_manifest_key, kept_manifest_key, parse_restore_key, rebuild_key, restore_key,
};
pub use local_records::{Origin, SavedCatalog};
pub use manifest::{
    PublishedManifest, RemoteManifest, RemoteSegment, generation_of_key, manifest_key,
};
pub use segment_summary::Summary;
pub use segment_verifier::{Found, Lost, Walk};
