//! Creates, opens and removes the files of segments.

use std::io::ErrorKind;

use corelog_format::{index_file_name, segment_file_name};
use corelog_io::{File, IoError, IoOp, Open, Platform};

use super::PartitionDir;
use crate::resources::FileOf;

/// Why a segment was not created.
pub(crate) enum CreateSegmentError {
    /// The log is unchanged, and the next attempt may succeed.
    Retryable(IoError),
    /// A sync has failed, so it is unknown whether the segment would survive a crash.
    Fatal(IoError),
}

impl<P: Platform> PartitionDir<P> {
    /// Opens a segment for writing, and locks it.
    pub(crate) async fn open_and_lock_segment(&self, segment: u64) -> Result<FileOf<P>, IoError> {
        let how = Open { write: true, lock: true, ..Open::default() };
        self.shared.open_file(&self.path(&segment_file_name(segment)), how).await
    }

    /// Creates an empty, locked segment, durably. An empty file from a failed attempt is reused.
    pub(crate) async fn create_segment(
        &self,
        segment: u64,
    ) -> Result<FileOf<P>, CreateSegmentError> {
        let how = Open { write: true, lock: true, ..Open::default() };
        let (file, exists) = match self.create(&segment_file_name(segment), how).await {
            Err(error) if error.source.kind() == ErrorKind::AlreadyExists => (
                self.open_and_lock_segment(segment).await.map_err(CreateSegmentError::Retryable)?,
                Some(error),
            ),
            created => (created.map_err(CreateSegmentError::Retryable)?, None),
        };
        let synced = async {
            if let Some(exists) = exists
                && file.len().await.map_err(CreateSegmentError::Retryable)? > 0
            {
                return Err(CreateSegmentError::Retryable(exists));
            }
            file.sync().await.map_err(CreateSegmentError::Fatal)?;
            self.sync().await.map_err(|error| match error.op {
                IoOp::Open => CreateSegmentError::Retryable(error),
                _ => CreateSegmentError::Fatal(error),
            })
        };
        if let Err(why) = synced.await {
            // Close the file to release its lock for the next attempt.
            let _ = file.close().await;
            return Err(why);
        }
        Ok(file)
    }

    /// Removes the indexes and logs of `segments`. Tries all of them, and returns the first error.
    pub(crate) async fn remove_segments(&self, segments: &[u64]) -> Result<(), IoError> {
        let mut result = Ok(());
        for name in segments.iter().flat_map(|it| [index_file_name(*it), segment_file_name(*it)]) {
            result = result.and(self.remove(&name).await);
        }
        result
    }
}
