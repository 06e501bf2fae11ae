//! The permission to delete data. Trims, eviction and garbage collection require a
//! [`DeletionPermit`].
//!
//! A directory that owned its bucket at its last shutdown may trim while the store is unreachable,
//! so that it can free disk space. Only an owner publishes the new start offset, and that offset is
//! withdrawn if an outdated directory takes over the bucket.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Ownership;
use crate::canary::{self, Canary};
use crate::condition::{Condition, ConditionSet, Operation, Verdict};
use crate::retention_wait::RetentionWait;

/// Restrictions on what a data directory may delete, with or without an object store. By default
/// there are none.
#[derive(Debug, Default)]
pub struct Restrictions {
    is_one_off_command: AtomicBool,
    is_restored_backup: AtomicBool,
    has_lost_bucket_ownership: AtomicBool,
    is_retention_policy_unverified: AtomicBool,
    is_catalog_outdated: AtomicBool,
    is_served_without_store: AtomicBool,
}

impl Restrictions {
    /// Declares that this run serves a one-off command, whose settings may differ from the service's.
    pub fn set_one_off(&self) {
        self.is_one_off_command.store(true, Ordering::Release);
    }

    /// Makes partitions open in [`Condition::RestoredBackup`], unless they are replicas.
    pub fn set_backup(&self) {
        self.is_restored_backup.store(true, Ordering::Release);
    }

    /// Declares that another directory owned the bucket at this one's last shutdown, which makes
    /// partitions open in [`Condition::Fenced`].
    pub fn set_superseded(&self) {
        self.has_lost_bucket_ownership.store(true, Ordering::Release);
    }

    /// Declares that the bucket may have later retention settings than the local catalog.
    pub fn set_policy_unverified(&self) {
        self.is_retention_policy_unverified.store(true, Ordering::Release);
    }

    /// Declares that the local catalog is older than the bucket's. Unlike
    /// [`Restrictions::set_policy_unverified`], this affects only the partitions with
    /// [`Policy::is_listed_in_newer_catalog`](crate::Policy::is_listed_in_newer_catalog).
    pub fn set_catalog_outdated(&self) {
        self.is_catalog_outdated.store(true, Ordering::Release);
    }

    /// Declares that the directory's service runs without an object store.
    pub fn set_served_without_store(&self) {
        self.is_served_without_store.store(true, Ordering::Release);
    }

    /// Declares that the bucket has confirmed the directory's ownership and its catalog.
    pub fn set_verified(&self) {
        self.has_lost_bucket_ownership.store(false, Ordering::Release);
        self.is_retention_policy_unverified.store(false, Ordering::Release);
        self.is_catalog_outdated.store(false, Ordering::Release);
    }

    pub(crate) fn is_catalog_outdated(&self) -> bool {
        self.is_catalog_outdated.load(Ordering::Acquire)
    }

    /// Whether the directory is served without an object store, and no restriction needs one to
    /// end.
    pub(crate) fn is_independent_of_bucket(&self) -> bool {
        self.is_served_without_store.load(Ordering::Acquire)
            && !self.is_restored_backup()
            && !self.has_lost_bucket_ownership()
            && !self.is_catalog_outdated()
            && !self.is_retention_policy_unverified.load(Ordering::Acquire)
    }

    pub(crate) fn has_lost_bucket_ownership(&self) -> bool {
        self.has_lost_bucket_ownership.load(Ordering::Acquire)
    }

    pub(crate) fn is_restored_backup(&self) -> bool {
        self.is_restored_backup.load(Ordering::Acquire)
    }
}

/// The reason for a deletion.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeletionReason {
    /// The cluster or the bucket has recorded the log's new start.
    TrimAlreadyCommitted,
    /// A caller has requested a trim.
    TrimRequested { keeps_unconsumed: bool },
    /// The retention policy has expired the segments.
    Retention { keeps_unconsumed: bool },
    /// The bucket has a verified copy of local files.
    Eviction,
    /// No manifest or catalog lists these objects any more.
    GarbageCollection,
}

impl DeletionReason {
    /// Whether messages above the lowest consumer offset must be kept.
    pub(crate) fn keeps_unconsumed(self) -> bool {
        matches!(
            self,
            Self::TrimRequested { keeps_unconsumed: true }
                | Self::Retention { keeps_unconsumed: true }
        )
    }
}

/// The state of a partition that determines whether it may delete. The default describes a deleted
/// partition.
#[derive(Default)]
pub(crate) struct DeletionContext {
    pub(crate) partition_conditions: ConditionSet,
    /// The partition's consumer offsets are lost, and have yet to be restored from the bucket.
    pub(crate) awaits_consumer_offset_restore: bool,
    pub(crate) is_disk_full: bool,
}

/// The reason why a [`DeletionPermit`] was refused.
pub(crate) enum DeletionDenial {
    /// The partition cannot change its files.
    PartitionUnusable(Condition),
    /// The data directory may no longer own the bucket, or the bucket may hold a later state of the
    /// partition.
    LocalDataMayBeOutdated,
    /// The deletion is postponed. This is not an error.
    Postponed(RetentionWait),
}

/// Proves that a deletion was allowed. Request it immediately before the deletion, and do not store it.
pub(crate) struct DeletionPermit(());

impl DeletionPermit {
    /// Checks whether a deletion is allowed. This is the only way to obtain a permit.
    pub(crate) fn issue(
        reason: DeletionReason,
        ownership: &Ownership,
        context: &DeletionContext,
    ) -> Result<DeletionPermit, DeletionDenial> {
        use Condition::{
            BehindBucket, Closed, Diverged, Fenced, OffsetsUnread, RestoredBackup, Starting,
        };
        // `Closed` can be ignored. A close waits for a deletion that holds the manifest lock, and
        // later deletions cannot acquire the lock.
        let conditions = context.partition_conditions.without(Closed);
        let bucket_conditions = [Starting, RestoredBackup, Fenced, Diverged, BehindBucket];
        let local = bucket_conditions.into_iter().fold(conditions, |all, it| all.without(it));
        if let Verdict::Fail(condition) = local.strictest_verdict(Operation::Trim) {
            return Err(DeletionDenial::PartitionUnusable(condition));
        }
        let restrictions = &ownership.restrictions;
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        let one_off = is_set(&restrictions.is_one_off_command).then_some(RetentionWait::OneOff);
        let is_owner = !ownership.is_fenced()
            && !restrictions.has_lost_bucket_ownership()
            && !conditions.contains(RestoredBackup);
        let outdated = match conditions.strictest_verdict(Operation::Trim) {
            _ if !is_owner => Some(RetentionWait::NotOwner),
            Verdict::Proceed => None,
            Verdict::Wait(_) => Some(RetentionWait::BucketUnread),
            Verdict::Fail(_) => Some(RetentionWait::BucketDiffers),
        };
        let lacks_offsets = reason.keeps_unconsumed()
            && (context.awaits_consumer_offset_restore || conditions.contains(OffsetsUnread));
        let wait = match reason {
            _ if canary::is_active(Canary::UnprovenDeletion) => None,
            DeletionReason::TrimAlreadyCommitted => None,
            DeletionReason::TrimRequested { .. } if outdated.is_some() => {
                return Err(DeletionDenial::LocalDataMayBeOutdated);
            }
            _ if outdated.is_some() => outdated,
            _ if lacks_offsets => Some(RetentionWait::OffsetsUnknown),
            DeletionReason::TrimRequested { .. } => None,
            DeletionReason::Retention { .. } => {
                one_off.or(match conditions.strictest_verdict(Operation::Retain) {
                    _ if is_set(&restrictions.is_retention_policy_unverified) => {
                        Some(RetentionWait::CatalogOutdated)
                    }
                    Verdict::Proceed => None,
                    // Retention normally waits for the object store. On a full disk it proceeds, so
                    // that an unresponsive store cannot keep the disk full.
                    Verdict::Wait(_) if context.is_disk_full => None,
                    Verdict::Wait(_) => Some(RetentionWait::BucketUnread),
                    Verdict::Fail(OffsetsUnread) => Some(RetentionWait::OffsetsUnknown),
                    Verdict::Fail(_) => Some(RetentionWait::Fault),
                })
            }
            // Normally only the running service evicts. A one-off command may too if the disk is
            // full, because handing the bucket over to another owner needs space to seal the active
            // segments.
            DeletionReason::Eviction => one_off.filter(|_| !context.is_disk_full),
            DeletionReason::GarbageCollection => one_off,
        };
        wait.map_or(Ok(DeletionPermit(())), |wait| Err(DeletionDenial::Postponed(wait)))
    }
}
