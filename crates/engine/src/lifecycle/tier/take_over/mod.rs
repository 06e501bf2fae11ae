//! Makes a stopped data directory the owner of its bucket, and adopts the data that only the bucket
//! has. All functions block.
//!
//! | step | file | a crash after it leaves |
//! | --- | --- | --- |
//! | both sides are read and compared | `initial_state`, `plan` | no change |
//! | a marker records which side is newer | | a directory that opens only after another attempt |
//! | the bucket gets the merged catalog and a new owner | | a fenced former owner |
//! | each manifest is claimed, and its directory adjusted | `claim`, `local_file_changes` | partitions that compare as equal |
//! | the local catalog and the owner record are stored, and the marker is removed | | |

mod claim;
mod initial_state;
pub(super) mod local_file_changes;
mod plan;
pub(crate) mod report;

use std::path::Path;

use corelog_format::names;
use corelog_format::tier::{CATALOG_KEY, Owner};
use corelog_io::store::StoreErrorKind;
use corelog_shard::ShardThread;
use corelog_storage::probe_store;
use futures_lite::future::block_on;

use self::plan::TakeOverPlan;
use self::report::{TakeOverError, TakenOver};
use super::settings::Tier;
use super::worker::catalog_conflict;
use super::{lost_catalog, owner_file, restore};
use crate::catalog::MergeSide;
use crate::data_dir::lock::DirLock;
use crate::data_dir::{DataDir, read_file_prefix};
use crate::lifecycle::backup;
use crate::lifecycle::error::OpenError;

pub(super) const INCOMPLETE_MARKER: &str = names::INCOMPLETE_TAKE_OVER_FILE;
/// The maximum number of attempts at a conditional write, which can conflict with a running owner's
/// writes.
const CONDITIONAL_WRITE_ATTEMPTS_MAX: usize = 20;

/// What [`take_over`] does if the directory and the bucket have different messages at the same offsets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnDivergence {
    /// Fail with [`TakeOverError::Diverged`].
    #[default]
    Refuse,
    /// Continue with the local messages. The bucket's messages are kept, but not served. This also
    /// accepts an empty bucket, and undoes a purge after which nothing was uploaded.
    KeepLocal,
}

/// Makes the data directory `path`, which no engine has open, the owner of `tier`'s bucket, and
/// fences the former owner. Use it for a backup, an older copy, or a directory that is fenced.
///
/// The directory receives the data that only the bucket has: segments, trims, consumer offsets,
/// streams, topics, partitions, groups and the embedder's files. Data that only the directory has
/// is kept. Messages that the former owner had not uploaded are lost, and **their offsets are
/// assigned again**.
///
/// # Errors
/// See [`TakeOverError`]. The checks come first, and change nothing. After a later failure or a
/// crash the directory does not open until this has succeeded.
pub fn take_over(
    path: impl AsRef<Path>,
    tier: &Tier,
    on_divergence: OnDivergence,
) -> Result<TakenOver, TakeOverError> {
    let (dir, _lock) = lock_data_dir(path.as_ref())?;
    let tier = &tier.with_retries();
    let store = &*tier.store;
    let id = owner_file::random_owner_id(&dir)?;
    let marker = dir.root().join(INCOMPLETE_MARKER);
    let mut attempt = 0;
    let recorded = CatalogMergePrecedence::decode(&read_file_prefix(&marker, 4096)?);
    let mut plan = TakeOverPlan::prepare(&dir, tier, on_divergence, recorded)?;
    block_on(probe_store(store, id))?;
    local_file_changes::replace_file_durably(&marker, plan.precedence.encode().as_bytes(), 0o644)?;
    let catalog = loop {
        attempt += 1;
        let catalog = plan.catalog_to_publish(id);
        let before = &plan.initial_state.bucket_catalog_object;
        if before.value.is_none()
            || plan.report.is_copy_overruled
            || !plan.report.unlisted.is_empty()
        {
            block_on(lost_catalog::back_up_catalog(tier, catalog.generation))?;
        }
        match block_on(store.put_if(CATALOG_KEY, catalog.encode().into(), before.version.as_ref()))
        {
            Ok(_) => break catalog,
            Err(error)
                if error.kind == StoreErrorKind::Conflict
                    && attempt < CONDITIONAL_WRITE_ATTEMPTS_MAX => {}
            Err(error) => return Err(error.into()),
        }
        plan = TakeOverPlan::prepare(&dir, tier, on_divergence, Some(plan.precedence))?;
    };
    let report = plan.execute(&catalog)?;
    catalog_conflict::clear_conflict(&dir)?;
    owner_file::record_bucket_ownership(
        &dir,
        &Owner { id, sequence: catalog.sequence, is_claimed: true },
    )?;
    owner_file::remove_top_level_entry(&dir, INCOMPLETE_MARKER)?;
    Ok(report)
}

fn lock_data_dir(path: &Path) -> Result<(DataDir, DirLock), TakeOverError> {
    if ShardThread::is_current() {
        return Err(OpenError::OnShard.into());
    }
    let is_missing = |name: &&str| matches!(path.join(name).try_exists(), Ok(false));
    if [names::CATALOG_FILE, names::STREAMS_DIR].iter().all(is_missing) {
        return Err(TakeOverError::NoData { path: path.to_owned() });
    }
    let dir = DataDir::create(path)?;
    let lock = DirLock::acquire(&dir)?;
    backup::reject_incomplete_backup(&dir)?;
    match restore::reject_incomplete_restore_or_take_over(&dir) {
        Ok(()) | Err(OpenError::IncompleteTakeOver { .. }) => Ok((dir, lock)),
        Err(error) => Err(error.into()),
    }
}

/// Whether the data directory or the bucket takes precedence when they are merged. This is derived
/// from the bucket's catalog. The take-over replaces that catalog, so the result is stored in the
/// [`INCOMPLETE_MARKER`] file for a retry to read.
#[derive(Clone, Copy)]
struct CatalogMergePrecedence {
    /// The side whose names, options, groups and embedder's files apply.
    newer_side: MergeSide,
    /// Whether the bucket was last written by a copy of a data directory, before the operator
    /// confirmed that the copy replaces the original.
    is_bucket_owner_unconfirmed: bool,
}

impl CatalogMergePrecedence {
    fn encode(self) -> String {
        let newer = if self.newer_side == MergeSide::Local { "directory" } else { "bucket" };
        format!(
            "This take-over is incomplete. Run it again.\nnewer: {newer}\nunconfirmed: {}\n",
            self.is_bucket_owner_unconfirmed
        )
    }

    fn decode(marker: &[u8]) -> Option<CatalogMergePrecedence> {
        let of = |newer| {
            [false, true].map(|is_unconfirmed| CatalogMergePrecedence {
                newer_side: newer,
                is_bucket_owner_unconfirmed: is_unconfirmed,
            })
        };
        [MergeSide::Local, MergeSide::Bucket]
            .into_iter()
            .flat_map(of)
            .find(|it| it.encode().as_bytes() == marker)
    }
}
