//! The choices that make a backup cheaper, and less independent.

/// Options of a backup. By default it depends on neither the engine's files nor its bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// See [`BackupOptions::link`].
    pub link: bool,
    /// See [`BackupOptions::refer_to_bucket`].
    pub refer_to_bucket: bool,
}

impl BackupOptions {
    /// Makes hard links to the sealed segments that are on the destination's file system, instead of
    /// copies. One bad sector then damages both the log and its backup.
    #[must_use]
    pub fn link(self, link: bool) -> Self {
        BackupOptions { link, ..self }
    }

    /// Leaves the evicted segments in the bucket. The backup loses them when retention or a deletion
    /// removes them there, and accepts appends only after a [take-over](crate::internal::take_over).
    #[must_use]
    pub fn refer_to_bucket(self, refer_to_bucket: bool) -> Self {
        BackupOptions { refer_to_bucket, ..self }
    }
}
