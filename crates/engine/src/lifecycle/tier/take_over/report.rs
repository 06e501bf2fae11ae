//! The outcomes of a take-over.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;

use corelog_io::IoError;
use corelog_io::store::StoreError;
use corelog_shard::PartitionId;
use corelog_storage::TierError;

use crate::catalog::CatalogError;
use crate::data_dir::lock::LockError;
use crate::lifecycle::error::OpenError;

/// The maximum number of divergences that the error message lists.
const DIVERGENCES_IN_MESSAGE_MAX: usize = 20;

/// A completed take-over.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct TakenOver {
    /// The number of partitions that the directory now has.
    pub partitions: usize,
    /// The changes made to the partitions in which the directory and the bucket differed, sorted by
    /// id.
    pub changes: Vec<(PartitionId, Adjustment)>,
    /// The embedder's files that were taken from the bucket. A replaced file is kept as
    /// `NAME.old-N`.
    pub files: Vec<String>,
    /// The previous and the new name of each stream, topic or group that was renamed because the
    /// other side used the same name.
    pub renamed: Vec<(String, String)>,
    /// Incarnations whose objects stay in the bucket although the catalog does not list them.
    pub unlisted: Vec<u64>,
    /// The ids of new streams for partitions that neither catalog listed. Their topics have placeholder names
    /// and no retention.
    pub placeholder_streams: Vec<u32>,
    /// The bucket's catalog was written by an unconfirmed copy of a directory, so this directory's
    /// names, options, consumer offsets and embedder's files still apply.
    pub is_copy_overruled: bool,
}

/// The change that a take-over made to one partition.
#[derive(Debug)]
#[non_exhaustive]
pub enum Adjustment {
    /// Only the bucket had the partition, with these offsets.
    Added(Range<u64>),
    /// The log continues with these offsets from the bucket.
    Extended(Range<u64>),
    /// The logs had diverged, and the local log was kept. The bucket's diverged messages remain in
    /// the bucket, but are not served.
    Forked {
        /// The first offset that differs.
        offset: u64,
        /// The key of the manifest that lists the bucket's diverged segments.
        kept: String,
    },
    /// The former owner had deleted or purged the partition. It is served from this offset on.
    Revived(u64),
    /// The bucket's log has replaced the local one, as after a purge or a trim. The local files are
    /// kept at this path.
    SetAside(PathBuf),
    /// This directory is missing or belongs to another partition, and was left unchanged.
    Unavailable(PathBuf),
    /// The partition's segments in the bucket could not be determined. Its objects are left
    /// unchanged.
    Unreadable(TierError),
}

impl fmt::Display for Adjustment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Added(Range { start, end }) => {
                write!(f, "added from the bucket, first offset {start}, next offset {end}")
            }
            Self::Extended(Range { start, end }) => {
                write!(f, "continued from the bucket at offset {start}, next offset {end}")
            }
            Self::Forked { offset, kept } => write!(
                f,
                "kept the local messages from offset {offset}; the bucket's stay there, listed in `{kept}`"
            ),
            Self::Revived(start) => write!(
                f,
                "deleted or purged after this copy was made, and served again from offset {start}; \
                 delete or purge it again if it is not wanted"
            ),
            Self::SetAside(path) => write!(
                f,
                "the bucket's log replaces the local one, as after a purge or a trim; the local \
                 files are kept in {}",
                path.display()
            ),
            Self::Unavailable(path) => write!(
                f,
                "{} is missing or holds another partition; put the right directory back and take over again",
                path.display()
            ),
            Self::Unreadable(why) => write!(f, "nothing was adopted: {why}"),
        }
    }
}

/// A partition whose messages differ between a directory and its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Divergence {
    /// The partition.
    pub partition: PartitionId,
    /// The first offset that is known to differ.
    pub offset: u64,
    /// The end of the local log.
    pub local_end: u64,
    /// The end of the bucket's log.
    pub bucket_end: u64,
}

/// A take-over was refused, or failed and has to be run again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TakeOverError {
    /// The path holds neither a catalog nor partitions.
    #[error("{} is not a data directory; check the path, or run `corelog-broker tier restore` with a new directory", path.display())]
    NoData {
        /// The path.
        path: PathBuf,
    },
    /// The bucket has neither a catalog nor segments.
    #[error(
        "the bucket is empty; check its name, prefix and mount. To use it anyway, without the messages \
         that were evicted, run `corelog-broker tier take-over --keep-local`"
    )]
    EmptyBucket,
    /// The bucket has nothing in common with the directory.
    #[error(
        "the bucket belongs to an unrelated data directory; check its name and prefix, or run \
         `corelog-broker tier restore` with a new directory"
    )]
    Unrelated,
    /// The directory and the bucket have different messages at the same offsets. Both are kept.
    #[error(
        "the directory and the bucket have diverged, and both are kept:\n{}\
         To continue with the bucket's messages, run `corelog-broker tier restore` with a new directory. \
         To continue with this directory's, run `corelog-broker tier take-over --keep-local`",
        format_divergences(.0)
    )]
    Diverged(Vec<Divergence>),
    /// The bucket is ahead of the directory, which belongs to a cluster member and accepts messages
    /// and topics only from its cluster.
    #[error(
        "the bucket is ahead of this cluster member; start the node on an empty directory with a new \
         tier prefix, and run `corelog-broker cluster replace NODE HOST:PORT`"
    )]
    OutdatedMember,
    /// The directory is an incomplete backup or restore, or the call was made on a shard's thread.
    #[error("{0}")]
    Open(#[from] OpenError),
    /// The directory is in use.
    #[error("{0}")]
    Lock(#[from] LockError),
    /// The bucket cannot be read or written.
    #[error("cannot take over: {0}")]
    Bucket(#[from] TierError),
    /// The local catalog is damaged or cannot be written, or one of the catalogs was written by a
    /// newer release.
    #[error("cannot take over: {0}")]
    Catalog(#[from] CatalogError),
    /// A local file cannot be read or written.
    #[error("cannot take over: {0}")]
    Io(#[from] IoError),
}

impl From<StoreError> for TakeOverError {
    fn from(error: StoreError) -> Self {
        TakeOverError::Bucket(error.into())
    }
}

fn format_divergences(all: &[Divergence]) -> String {
    let line = |Divergence { partition, offset, local_end, bucket_end }: &Divergence| {
        format!(
            "{partition}: differs from offset {offset}; next offset {local_end} here, {bucket_end} in the bucket\n"
        )
    };
    let rest = (all.len() > DIVERGENCES_IN_MESSAGE_MAX)
        .then(|| format!("and {} more\n", all.len() - DIVERGENCES_IN_MESSAGE_MAX));
    all.iter().take(DIVERGENCES_IN_MESSAGE_MAX).map(line).chain(rest).collect()
}
