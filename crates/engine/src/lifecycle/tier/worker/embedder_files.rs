//! Keeps copies of the embedder's files in the bucket's catalog. A lost or damaged local file never
//! replaces its copy there.

use std::io;
use std::time::Duration;

use corelog_format::checksum::xxh3;
use corelog_format::names;
use corelog_format::tier::{CATALOG_KEY, RemoteCatalog};
use corelog_io::sort::VecMap;
use corelog_io::{IoError, IoOp};
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use super::{WorkerState, saved_catalog};
use crate::data_dir::proven;
use crate::data_dir::{FileVersion, read_file_prefix};
use crate::lifecycle::tier::owner_file;

const FILE_BYTES_MAX: usize = 64 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The name and contents of each file.
type FileNamesAndContents = Vec<(String, Vec<u8>)>;

/// The state of the files registered with `Tier::checked_file`, as found at startup, before the
/// embedder could change them.
pub(super) struct EmbedderFilesAtStartup {
    /// The files that were missing or damaged.
    missing_or_damaged: Vec<String>,
    /// The checksums of the intact files, kept until they have been compared with the bucket's
    /// copies.
    intact_file_checksums: Vec<(String, u64)>,
}

impl WorkerState {
    pub(super) fn file_fingerprints(&self) -> Vec<Option<FileVersion>> {
        let version_of = |name| FileVersion::of(&self.dir.root().join(name));
        self.tier.embedder_file_names.iter().map(version_of).collect()
    }

    /// Reads one of the embedder's files. Returns `None` if it is missing or damaged.
    fn read_file(&self, name: &str) -> Result<Option<Vec<u8>>, IoError> {
        let path = self.dir.root().join(name);
        let existed = path.exists();
        let bytes = read_file_prefix(&path, FILE_BYTES_MAX)?;
        if bytes.len() == FILE_BYTES_MAX {
            return Err(IoError::new(IoOp::Read, path, io::ErrorKind::FileTooLarge.into()));
        }
        let is_sound = self.tier.file_validators.get(name).is_none_or(|is_sound| is_sound(&bytes));
        Ok((existed && is_sound).then_some(bytes))
    }

    /// Returns the `stored` files, updated from the intact local files. Files that were lost at
    /// startup are not updated, because the embedder may have recreated them without their old
    /// contents.
    pub(super) fn files_to_publish(
        &self,
        stored: FileNamesAndContents,
        at_startup: &mut EmbedderFilesAtStartup,
    ) -> Result<FileNamesAndContents, IoError> {
        let EmbedderFilesAtStartup { missing_or_damaged: lost, intact_file_checksums: intact } =
            at_startup;
        let mut files = VecMap::from_iter(stored);
        let mut withheld = 0;
        files.retain(|name, bytes| {
            self.tier.file_validators.get(name).is_none_or(|is_sound| is_sound(bytes))
        });
        for (name, checksum) in intact.drain(..) {
            if let Some(bytes) = files.get(&name).filter(|bytes| xxh3(bytes) != checksum) {
                self.back_up_bucket_version_locally(&name, bytes);
            }
        }
        lost.retain(|name| files.contains_key(name));
        for name in &self.tier.embedder_file_names {
            match self.read_file(name)?.filter(|_| !lost.contains(name)) {
                Some(bytes) if bytes.is_empty() => drop(files.remove(name)),
                Some(bytes) => drop(files.insert(name.clone(), bytes)),
                None if files.contains_key(name)
                    && self.tier.file_validators.contains_key(name) =>
                {
                    withheld += 1;
                    self.events.log_embedder_file_lost_locally(&self.dir.root().join(name));
                }
                None => {}
            }
        }
        self.status().lost_files = withheld;
        Ok(files.into_iter().collect())
    }

    /// Saves the bucket's version of a file locally before the local version replaces it, because
    /// the bucket's version may be the newer one. A failure is only logged, so that a full disk
    /// does not stop uploads.
    fn back_up_bucket_version_locally(&self, name: &str, bytes: &[u8]) {
        let kept = names::replaced_copy_name(name);
        match saved_catalog::replace_private_file(&self.dir, &kept, bytes) {
            Ok(()) => self.events.log_embedder_file_replaced_in_bucket(&self.dir.root().join(kept)),
            Err(error) => self.events.log_tier_state_write_failed(&error),
        }
    }

    /// Restores missing or damaged files registered with `Tier::checked_file` where possible.
    /// Returns the names of those that are still lost, and the checksums of the others.
    pub(super) fn restore_and_checksum_files(&self) -> EmbedderFilesAtStartup {
        let is_lost = |name: &&String| matches!(self.read_file(name), Ok(None));
        let mut lost: Vec<String> =
            self.tier.file_validators.keys().filter(is_lost).cloned().collect();
        if !lost.is_empty() {
            self.restore_files(&mut lost);
        }
        let sum = |name: &String| Some((name.clone(), xxh3(&self.read_file(name).ok()??)));
        EmbedderFilesAtStartup {
            missing_or_damaged: lost,
            intact_file_checksums: self.tier.file_validators.keys().filter_map(sum).collect(),
        }
    }

    /// Restores the `lost` files that have a sound copy, and removes them from that list.
    fn restore_files(&self, lost: &mut Vec<String>) {
        for (name, bytes) in self.last_published_catalog().unwrap_or_default().files {
            if lost.contains(&name)
                && self.tier.file_validators.get(&name).is_some_and(|is_sound| is_sound(&bytes))
            {
                let path = self.dir.root().join(&name);
                // Keep the damaged file, because it may contain newer changes.
                let _ = proven::hard_link(
                    &path,
                    &self.dir.root().join(names::damaged_copy_name(&name)),
                );
                if saved_catalog::replace_private_file(&self.dir, &name, &bytes).is_ok() {
                    self.events.log_file_restored_from_copy(&path);
                    lost.retain(|other| *other != name);
                }
            }
        }
    }

    /// Returns the saved copy of the bucket's catalog, or fetches the catalog if the bucket has a
    /// newer one.
    fn last_published_catalog(&self) -> Option<RemoteCatalog> {
        let saved = saved_catalog::load(&self.dir).map(|saved| saved.catalog);
        let sequence = owner_file::read(&self.dir).ok().flatten().map_or(0, |it| it.sequence);
        if saved.as_ref().is_some_and(|saved| saved.sequence >= sequence) {
            return saved;
        }
        saved.into_iter().chain(self.fetch_catalog()).max_by_key(|catalog| catalog.sequence)
    }

    /// Fetches the bucket's catalog. Returns `None` unless this directory wrote it and the store
    /// responds in time.
    fn fetch_catalog(&self) -> Option<RemoteCatalog> {
        let owner =
            owner_file::read(&self.dir).ok()?.filter(|it| !owner_file::owns_no_bucket(it))?;
        let timeout = async {
            Delay::new(FETCH_TIMEOUT).await;
            None
        };
        let (bytes, _) =
            block_on(or(async { self.tier.store.get(CATALOG_KEY).await.ok() }, timeout))?;
        RemoteCatalog::decode(&bytes).ok().filter(|catalog| catalog.owner == owner.id)
    }
}
