//! Checks the integrity of `catalog.redb` on a copy in memory, because opening it may write.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use redb::backends::InMemoryBackend;
use redb::{Builder, ReadableDatabase, StorageBackend, TableDefinition};

use crate::scan::records::content;

/// A million partitions take about a fifth of this.
const BYTES_MAX: u64 = 512 << 20;

/// What is wrong with the catalog at `path`. The copy of one that `is_live` may be inconsistent, so
/// only its signature is checked.
pub(crate) fn damage(path: &Path, is_live: bool) -> Option<String> {
    let bytes = match content(path, BYTES_MAX) {
        Ok(Some(bytes)) if !bytes.starts_with(b"redb") => {
            return Some("is not a catalog".to_owned());
        }
        Ok(Some(_)) if is_live => return None,
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Some("is missing".to_owned()),
        Err(error) => return Some(format!("cannot be read: {error}")),
    };
    // Some damage passes the store's own checks and makes it panic later.
    match catch_unwind(AssertUnwindSafe(|| check(bytes))) {
        Ok(checked) => checked.err().map(|error| format!("is damaged: {error}")),
        Err(_) => Some("is damaged".to_owned()),
    }
}

fn check(bytes: Vec<u8>) -> Result<(), Box<dyn Error>> {
    let copy = InMemoryBackend::new();
    copy.set_len(bytes.len() as u64)?;
    copy.write(0, &bytes)?;
    drop(bytes);
    let mut builder = Builder::new();
    builder.set_cache_size(16 << 20).set_check_integrity_on_open(true);
    let database = builder.create_with_backend(copy)?;
    let meta = database.begin_read()?.open_table(TableDefinition::<&str, u64>::new("meta"))?;
    meta.get("version")?.ok_or("no format version")?;
    Ok(())
}
