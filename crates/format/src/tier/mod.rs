//! The records that tiered storage keeps in the bucket and beside the local files. `docs/format.md`
//! has the layouts.

mod catalog;
mod envelope;
mod fork;
mod garbage;
mod local;
mod manifest;
mod summary;
mod walk;

pub use catalog::{CATALOG_KEY, OWNER_FILE, Owner, RemoteCatalog, RemotePartition};
pub use envelope::ObjectError;
pub use fork::{Fork, is_kept_manifest_key, kept_manifest_key, parse_restore_key, restore_key};
pub use garbage::{Garbage, garbage_key};
pub use local::{ORIGIN_FILE, Origin, READ_ONLY_FILE, SAVED_CATALOG_FILE, SavedCatalog};
pub use manifest::{
    MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment, generation_of_key, manifest_key,
};
pub use summary::Summary;
pub use walk::{Found, Lost, Walk};
