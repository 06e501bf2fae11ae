//! The quarantine folder, which keeps the data that recovery or a repair removes from the log.
//! Every method is durable on return, and repeating an interrupted call leaves a single copy.

use std::ops::Range;
use std::path::PathBuf;

use corelog_format::{QUARANTINE_DIR, altered_file_name, earlier_altered_stem};
use corelog_io::{Disk, File, IoError, Platform, found};

use super::{DirReader, FileContent, PartitionDir, read_range_double_checked};
use crate::resources::FileOf;
use crate::segment::audit::READ_CHUNK_BYTES;

/// The numbered copies of one file in quarantine.
pub(crate) struct QuarantinedCopies {
    pub(crate) names: Vec<String>,
    /// The name for the next copy.
    pub(crate) next_name: String,
}

impl<P: Platform> PartitionDir<P> {
    pub(crate) async fn sync_quarantine(&self) -> Result<(), IoError> {
        self.sync_folder(&self.path(QUARANTINE_DIR)).await
    }

    /// Creates the quarantine folder durably. Files are added only after the folder's directory
    /// entry was synced, so a folder with files is durable. An empty folder is recreated, because
    /// that sync may have failed.
    async fn create_quarantine(&self) -> Result<(), IoError> {
        let folder = &self.path(QUARANTINE_DIR);
        match self.shared.list_dir(folder).await {
            Ok(names) if names.is_empty() => drop(self.disk().remove_dir(folder).await),
            Ok(_) => return Ok(()),
            Err(_) => {}
        }
        self.create_folder(folder).await
    }

    /// Stores `content` in quarantine as `name`, replacing an earlier copy.
    pub(crate) async fn quarantine_content(
        &self,
        name: &str,
        content: FileContent<'_, FileOf<P>>,
    ) -> Result<PathBuf, IoError> {
        self.create_quarantine().await?;
        let name = format!("{QUARANTINE_DIR}/{name}");
        self.write_atomically(&name, content).await?;
        self.sync_quarantine().await.map(|()| self.path(&name))
    }

    /// Stores a log tail whose bytes recovery found to be altered. An earlier, different copy for
    /// the same `offset` is kept under a numbered name.
    pub(crate) async fn quarantine_altered_tail(
        &self,
        offset: u64,
        tail: Option<(&FileOf<P>, Range<u64>)>,
    ) -> Result<PathBuf, IoError> {
        let name = format!("{QUARANTINE_DIR}/{}", altered_file_name(offset));
        let tail = tail.filter(|(_, at)| !at.is_empty());
        if let Some(copy) = &found(DirReader::new(self).open(&name).await)?
            && !read_range_double_checked(copy, 0..1).await.is_ok_and(|first| first.is_empty())
        {
            // If there is no tail, an interrupted recovery has already stored this copy durably and
            // then truncated the tail.
            let Some((file, at)) = &tail else { return Ok(self.path(&name)) };
            if !is_identical_copy(copy, file, at).await? {
                let copies = self.quarantined_copies(&earlier_altered_stem(offset)).await?;
                self.rename(&name, &copies.next_name).await?;
            }
        }
        let tail =
            tail.map_or(FileContent::Bytes(&[]), |(file, at)| FileContent::RangeOfFile(file, at));
        self.quarantine_content(&altered_file_name(offset), tail).await
    }

    /// Stores `range` of `file` in quarantine as `{stem}.{number}`. Earlier copies with different
    /// contents are kept.
    pub(crate) async fn quarantine_range(
        &self,
        stem: &str,
        file: &FileOf<P>,
        range: Range<u64>,
    ) -> Result<PathBuf, IoError> {
        let QuarantinedCopies { names: copies, next_name: mut name } =
            self.quarantined_copies(stem).await?;
        for copy in copies {
            // An identical copy is overwritten, because the sync of its directory entry may have
            // failed.
            if is_identical_copy(&DirReader::new(self).open(&copy).await?, file, &range).await? {
                name = copy;
            }
        }
        self.write_atomically(&name, FileContent::RangeOfFile(file, range)).await?;
        self.sync_quarantine().await.map(|()| self.path(&name))
    }

    /// Lists the numbered copies of `stem` in quarantine.
    pub(crate) async fn quarantined_copies(
        &self,
        stem: &str,
    ) -> Result<QuarantinedCopies, IoError> {
        self.create_quarantine().await?;
        let names = self.shared.list_dir(&self.path(QUARANTINE_DIR)).await?;
        let number = |name: &str| name.strip_prefix(stem)?.strip_prefix('.')?.parse::<u32>().ok();
        let numbers = names.iter().filter_map(|(name, _)| number(name.to_str()?)).map(u64::from);
        let name = |number| format!("{QUARANTINE_DIR}/{stem}.{number}");
        Ok(QuarantinedCopies {
            names: numbers.clone().map(name).collect(),
            next_name: name(numbers.max().map_or(0, |last| last + 1)),
        })
    }
}

async fn is_identical_copy<F: File>(
    copy: &F,
    original: &F,
    range: &Range<u64>,
) -> Result<bool, IoError> {
    for at in range.clone().step_by(READ_CHUNK_BYTES as usize) {
        let end = range.end.min(at + READ_CHUNK_BYTES);
        let ours = read_range_double_checked(copy, at - range.start..end - range.start).await;
        match (ours, read_range_double_checked(original, at..end).await) {
            (Ok(ours), Ok(theirs)) if ours == theirs => {}
            (Err(error), _) | (_, Err(error)) if !error.is_unreadable() => return Err(error),
            _ => return Ok(false),
        }
    }
    Ok(copy.len().await? == range.end - range.start)
}
