//! A partition's condition, and the table of which operations each condition allows.
//!
//! The table follows four rules, from which `tests` derives every cell:
//!
//! 1. Data is deleted only when the retention policy, the consumer offsets and the ownership of the
//!    bucket are known to be up to date. A restored backup assigns no offset until it has been
//!    compared with its bucket. `tier::deletion_permit` applies this rule.
//! 2. A log is not reported as ready while it may lack messages, or may hold messages that conflict
//!    with those in the bucket.
//! 3. No loss is accepted while another copy may have the messages.
//! 4. A backup, or a hand-over of the log to the bucket, either includes every message that the log
//!    should hold, or fails.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use crate::signal::Signal;

/// One row of the table of conditions.
struct ConditionRules {
    /// The verdict for each [`Operation`].
    verdicts: [Verdict; Operation::Retain as usize + 1],
    remedy: Remedy,
}

/// A state that restricts an open partition, in ascending order of severity. Its error message
/// names the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Condition {
    /// The partition has no restriction.
    #[error("the partition is serving")]
    Serving,
    /// The partition has evicted segments, but was opened without an object store.
    #[error("messages are in an object store, and none is configured; restart with --tier")]
    NoStore,
    /// The partition is comparing its files with the bucket for the first time, which is expected
    /// to succeed soon.
    #[error("the partition is comparing its files with the bucket; retry")]
    Reconciling,
    /// The partition does not know yet whether the bucket holds later offsets.
    #[error("the partition is reading the bucket's manifest; retry")]
    Starting,
    /// The partition is a replica that may lack messages which another replica holds.
    #[error(
        "the partition is checking its files, and copying what they lack from other replicas; the \
         event repair_failed names any obstacle"
    )]
    Refilling,
    /// The partition is about to close, and completes only the requests that do not have to wait.
    #[error("the partition is closing; open it again")]
    Stopping,
    /// The partition is closed.
    #[error("the partition is closed; open it again")]
    Closed,
    /// The consumer offsets could not be read. The read is retried every second.
    #[error(
        "the consumer offsets cannot be read; make the file consumer_offsets readable, or upgrade \
         if a newer release wrote it"
    )]
    OffsetsUnread,
    /// The partition is part of a tiered directory's backup, and `tier take-over` has not compared
    /// it with the bucket yet.
    #[error(
        "this directory is a backup, and accepts no sends until it has been compared with its bucket; \
         stop the broker and run `corelog-broker tier take-over` with its --data and --tier; if the \
         bucket is lost, add --keep-local and name an empty one"
    )]
    RestoredBackup,
    /// The directory was fenced or restored read-only, so the bucket's owner would never get its
    /// appends. This does not apply to a replica.
    #[error(
        "another data directory owns the bucket, so this one accepts no sends; send to the owner, or \
         stop the broker and run `corelog-broker tier take-over` with its --data and --tier"
    )]
    Fenced,
    /// The bucket and the partition hold different messages at the same offsets.
    #[error(
        "the bucket holds other messages; stop the broker and run `corelog-broker tier take-over` \
         with its --data and --tier"
    )]
    Diverged,
    /// The bucket already holds the offsets that the partition would assign next, or the partition
    /// is part of an outdated directory and could not be compared with the bucket in time.
    #[error(
        "the bucket holds later messages, or cannot be compared with this outdated directory; stop \
         the broker and run `corelog-broker tier take-over` with its --data and --tier"
    )]
    BehindBucket,
    /// A write or a sync has failed.
    #[error(
        "the partition rejects appends after an I/O error; check the disk, and the engine will \
         reopen it"
    )]
    Poisoned,
    /// The partition's last batches may have been in a journal that is missing or damaged.
    #[error(
        "the partition is read-only because part of its journal is lost; restore the journal and \
         restart, or accept the loss with `corelog-broker losses`"
    )]
    JournalLost,
    /// The partition's directory is missing or empty.
    #[error(
        "the partition has lost its files, and only serves what the bucket holds; put back its \
         directory and restart, or accept the loss with `corelog-broker losses`"
    )]
    DirectoryLost,
    /// The active segment or the journal is no longer at its path. The condition ends if the same
    /// file is moved back.
    #[error(
        "the partition's directory, active segment or journal was removed, moved or replaced; move the \
         original back, or restart and then accept any loss with `corelog-broker losses`"
    )]
    FilesRemoved,
}

/// An operation that a [`Condition`] allows, delays or refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Operation {
    /// Append a batch.
    Append,
    /// Poll local messages.
    Poll,
    /// Poll evicted messages.
    Fetch,
    /// Continue a scrub or a long poll.
    LongRead,
    /// Conclude that damaged messages are lost, because the bucket lacks them too.
    ConfirmLoss,
    /// Record that a loss is accepted.
    AcceptLoss,
    /// Delete local segments or their objects in the bucket. If the deletion only applies a start
    /// offset that the cluster or the bucket has already recorded, the conditions that concern the
    /// bucket are ignored, and only the other conditions can refuse it.
    Trim,
    /// Read the bucket's manifest, upload, evict and repair.
    Maintain,
    /// Take a snapshot for a backup.
    Backup,
    /// Hand the log over to the bucket, which requires that all of the log is uploaded.
    HandOver,
    /// Report the node as ready.
    Ready,
    /// Apply the retention policy. A retention pass that is not allowed deletes nothing.
    Retain,
}

/// The event that a delayed operation waits for. None of these events requires an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Event {
    /// The object store responds to a read, or the read fails or times out.
    BucketRead,
    /// The shard removes the partition, or replaces it with a reopened one.
    Replaced,
}

/// The outcome of an [`Operation`] in a [`Condition`], in ascending order of strictness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The operation runs.
    Proceed,
    /// The operation waits for the event, and is then checked again.
    Wait(Event),
    /// The operation fails immediately.
    Fail(Condition),
}

/// The way in which a [`Condition`] is resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// The partition resolves the condition by itself, so a refused call can be retried.
    Retry,
    /// The application must reopen the partition.
    Reopen,
    /// An operator must follow the instructions in the condition's error message.
    Operator,
}

impl Condition {
    /// Every condition, in order.
    #[rustfmt::skip]
    pub const ALL: &[Condition] = &[
        Self::Serving, Self::NoStore, Self::Reconciling, Self::Starting, Self::Refilling,
        Self::Stopping, Self::Closed, Self::OffsetsUnread, Self::RestoredBackup, Self::Fenced,
        Self::Diverged, Self::BehindBucket, Self::Poisoned, Self::JournalLost, Self::DirectoryLost,
        Self::FilesRemoved,
    ];

    #[rustfmt::skip]
    fn rules(self) -> ConditionRules {
        use Remedy::{Operator, Reopen, Retry};
        let ok = Verdict::Proceed;
        let no = Verdict::Fail(self);
        let read = Verdict::Wait(Event::BucketRead);
        let next = Verdict::Wait(Event::Replaced);
        let (verdicts, remedy) = match self {
            //                                          Long Confirm Accept       Main-        Hand
            //                        Append Poll Fetch Read Loss    Loss   Trim  tain  Backup Over  Ready Retain
            Self::Serving        => ([ok,    ok,  ok,   ok,  ok,     ok,    ok,   ok,   ok,    ok,   ok,   ok],   Retry),
            Self::NoStore        => ([ok,    ok,  no,   ok,  ok,     ok,    ok,   ok,   ok,    no,   ok,   ok],   Operator),
            Self::Reconciling    => ([ok,    ok,  ok,   ok,  read,   read,  ok,   ok,   ok,    read, ok,   read], Retry),
            Self::Starting       => ([read,  ok,  ok,   ok,  read,   read,  read, ok,   ok,    read, no,   read], Retry),
            Self::Refilling      => ([ok,    ok,  ok,   ok,  ok,     ok,    ok,   ok,   no,    no,   no,   ok],   Retry),
            Self::Stopping       => ([ok,    ok,  no,   no,  no,     no,    ok,   no,   ok,    next, next, ok],   Reopen),
            Self::Closed         => ([no,    no,  no,   no,  no,     no,    no,   no,   no,    next, next, no],   Reopen),
            Self::OffsetsUnread  => ([no,    ok,  ok,   ok,  ok,     ok,    ok,   ok,   no,    no,   no,   no],   Retry),
            Self::RestoredBackup => ([no,    ok,  ok,   ok,  ok,     no,    no,   ok,   ok,    no,   no,   no],   Operator),
            Self::Fenced         => ([no,    ok,  ok,   ok,  ok,     no,    no,   ok,   ok,    no,   no,   no],   Operator),
            Self::Diverged       => ([ok,    ok,  ok,   ok,  ok,     no,    no,   ok,   ok,    no,   no,   no],   Operator),
            Self::BehindBucket   => ([no,    ok,  ok,   ok,  ok,     no,    no,   ok,   ok,    no,   no,   no],   Operator),
            Self::Poisoned       => ([no,    ok,  ok,   ok,  ok,     no,    no,   no,   ok,    no,   no,   no],   Reopen),
            Self::JournalLost    => ([no,    ok,  ok,   ok,  ok,     ok,    no,   no,   ok,    no,   no,   no],   Operator),
            Self::DirectoryLost  => ([no,    ok,  ok,   ok,  ok,     ok,    no,   no,   no,    no,   no,   no],   Operator),
            Self::FilesRemoved   => ([no,    ok,  ok,   ok,  no,     no,    no,   no,   no,    no,   no,   no],   Operator),
        };
        ConditionRules { verdicts, remedy }
    }

    /// Whether `operation` runs, waits or fails in this condition.
    pub fn verdict(self, operation: Operation) -> Verdict {
        self.rules().verdicts[operation as usize]
    }

    /// Returns how this condition is resolved.
    pub fn remedy(self) -> Remedy {
        self.rules().remedy
    }
}

/// The set of conditions that hold for one partition. Their causes are independent, so several can
/// hold at once. The strictest verdict applies.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ConditionSet(u16);

const _: () = assert!(Condition::ALL.len() <= u16::BITS as usize);

impl ConditionSet {
    pub(crate) fn with_membership(self, condition: Condition, holds: bool) -> Self {
        let bit = 1 << condition as u16;
        ConditionSet(if holds { self.0 | bit } else { self.0 & !bit })
    }

    pub(crate) fn without(self, condition: Condition) -> Self {
        self.with_membership(condition, false)
    }

    pub(crate) fn contains(self, condition: Condition) -> bool {
        self.0 & 1 << condition as u16 != 0
    }

    fn iter(self) -> impl Iterator<Item = Condition> {
        Condition::ALL.iter().copied().filter(move |it| self.contains(*it))
    }

    /// The most severe condition that holds. Use it for reporting only, because a less severe
    /// condition may have a stricter verdict.
    pub(crate) fn most_severe(self) -> Condition {
        self.iter().max().unwrap_or(Condition::Serving)
    }

    /// The most severe of the conditions that come with a [`Fault`](crate::Fault).
    pub(crate) fn most_severe_fault_condition(self) -> Option<Condition> {
        use Condition::{DirectoryLost, JournalLost, Poisoned};
        [DirectoryLost, JournalLost, Poisoned].into_iter().find(|it| self.contains(*it))
    }

    pub(crate) fn strictest_verdict(self, operation: Operation) -> Verdict {
        self.iter().map(|it| it.verdict(operation)).max().unwrap_or(Verdict::Proceed)
    }
}

impl fmt::Debug for ConditionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// A partition's current conditions, and the tasks that wait for them to change.
#[derive(Default)]
pub(crate) struct PartitionStatus {
    conditions: Cell<ConditionSet>,
    changed: Rc<Signal>,
}

impl PartitionStatus {
    /// Sets whether `condition` holds, and wakes the waiters if that is a change. Only
    /// `Inner::set_condition` may call this.
    pub(crate) fn set(&self, condition: Condition, holds: bool) {
        if self.has_condition(condition) != holds {
            self.conditions.update(|it| it.with_membership(condition, holds));
            self.changed.raise();
        }
    }

    pub(crate) fn conditions(&self) -> ConditionSet {
        self.conditions.get()
    }

    pub(crate) fn has_condition(&self, condition: Condition) -> bool {
        self.conditions().contains(condition)
    }

    pub(crate) fn verdict(&self, operation: Operation) -> Verdict {
        self.conditions().strictest_verdict(operation)
    }

    #[inline]
    pub(crate) fn allows(&self, operation: Operation) -> bool {
        self.conditions.get().0 == 0 || self.verdict(operation) == Verdict::Proceed
    }

    /// Fails with the condition that refuses `operation`. An operation that only has to wait
    /// passes.
    pub(crate) fn check_not_refused(&self, operation: Operation) -> Result<(), Condition> {
        match self.verdict(operation) {
            Verdict::Proceed | Verdict::Wait(_) => Ok(()),
            Verdict::Fail(condition) => Err(condition),
        }
    }

    /// Waits until `operation` is allowed or refused. Also returns if `Operation::Maintain` is not
    /// allowed, because the bucket is then not read and the wait might never end.
    pub(crate) async fn wait_until_allowed_or_refused(&self, operation: Operation) {
        while matches!(self.verdict(operation), Verdict::Wait(_))
            && self.allows(Operation::Maintain)
        {
            self.changed.wait().await;
        }
    }

    /// Waits until `operation` is refused.
    pub(crate) async fn wait_until_refused(&self, operation: Operation) {
        while self.check_not_refused(operation).is_ok() {
            self.changed.wait().await;
        }
    }
}
