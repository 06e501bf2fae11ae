//! A partition's condition, and the table of what each condition allows.
//!
//! The table follows four rules, from which `tests` derives every cell:
//!
//! 1. Delete only when the policy, the consumer offsets and the ownership are known to be current. A backup
//!    assigns no offset until it has been compared with its bucket. `tier::permit` applies this rule.
//! 2. A log proves its history: it is not ready while it may lack messages or hold those of another history.
//! 3. What is unproven is kept: no loss is accepted while another copy may have the messages.
//! 4. A result is complete, or fails: a backup or a hand-over needs all that the log should hold.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use crate::signal::Signal;

/// What limits an open partition, in ascending order of severity. Its message names the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Condition {
    /// Nothing limits it.
    #[error("the partition is serving")]
    Serving,
    /// It has evicted segments, and was opened without an object store.
    #[error("messages are in an object store, and none is configured; restart with --tier")]
    NoStore,
    /// Its first comparison with the bucket is expected to succeed soon.
    #[error("the partition is comparing its files with the bucket; retry")]
    Reconciling,
    /// It does not know yet whether the bucket holds later offsets.
    #[error("the partition is reading the bucket's manifest; retry")]
    Starting,
    /// It is a replica that may lack messages which another one holds.
    #[error(
        "the partition is checking its files, and copying what they lack from other replicas; the \
         event repair_failed names any obstacle"
    )]
    Refilling,
    /// It is about to close, and completes only the requests that do not wait.
    #[error("the partition is closing; open it again")]
    Stopping,
    /// It is closed.
    #[error("the partition is closed; open it again")]
    Closed,
    /// Its consumer offsets could not be read. It tries again every second.
    #[error(
        "the consumer offsets cannot be read; make the file consumer_offsets readable, or upgrade \
         if a newer release wrote it"
    )]
    OffsetsUnread,
    /// It is part of a tiered directory's backup, and no take-over has compared it with the bucket.
    #[error(
        "this directory is a backup, and accepts no sends until it has been compared with its bucket; \
         stop the broker and run `corelog-broker tier take-over` with its --data and --tier; if the \
         bucket is lost, add --keep-local and name an empty one"
    )]
    RestoredBackup,
    /// The bucket holds other messages at its offsets.
    #[error(
        "the bucket holds other messages; stop the broker and run `corelog-broker tier take-over`"
    )]
    Diverged,
    /// The bucket holds the offsets that it would assign next, or it is part of an outdated directory and
    /// could not be compared in time.
    #[error(
        "the bucket holds later messages, or cannot be compared with this outdated directory; stop \
         the broker and run `corelog-broker tier take-over`"
    )]
    BehindBucket,
    /// A write or a sync has failed.
    #[error(
        "the partition rejects appends after an I/O error; check the disk and reopen it, which a \
         running broker does by itself"
    )]
    Poisoned,
    /// Its last batches may have been in a journal that is missing or damaged.
    #[error(
        "the partition is read-only because part of its journal is lost; restore the journal and \
         restart, or accept the loss with `corelog-broker losses`"
    )]
    JournalLost,
    /// Its directory is missing or empty.
    #[error(
        "the partition has lost its files, and only serves what the bucket holds; put back its \
         directory and restart, or accept the loss with `corelog-broker losses`"
    )]
    DirectoryLost,
    /// Its active segment or its journal is no longer at its path. This ends if the same file returns.
    #[error(
        "the partition's directory, active segment or journal was removed, moved or replaced; move the \
         original back, or restart and then accept any loss with `corelog-broker losses`"
    )]
    FilesRemoved,
}

/// What a [`Condition`] allows, delays or refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Operation {
    /// Append a batch.
    Append,
    /// Poll local messages.
    Poll,
    /// Poll evicted messages.
    Fetch,
    /// Continue a scrub, or a poll that waits.
    LongRead,
    /// Conclude that the bucket lacks damaged messages too.
    ConfirmLoss,
    /// Record that a loss is accepted.
    AcceptLoss,
    /// Delete segments or objects. A start that the cluster or the bucket has recorded is applied even
    /// if the log is not known to match the bucket.
    Trim,
    /// Read the bucket's manifest, upload, evict and repair.
    Maintain,
    /// Take a snapshot for a backup.
    Backup,
    /// Rely on the bucket to receive the whole log.
    HandOver,
    /// Report the node as ready.
    Ready,
    /// Apply the retention policy. A pass that may not proceed deletes nothing.
    Retain,
}

/// The event that ends a wait. None needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Event {
    /// The store responds, fails or times out.
    BucketRead,
    /// The shard removes the partition, or replaces it with a reopened one.
    Replaced,
}

/// The outcome of an [`Operation`] in a [`Condition`], in ascending order of strictness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The operation runs.
    Proceed,
    /// It is decided after the event.
    Wait(Event),
    /// It fails at once.
    Fail(Condition),
}

/// What ends a [`Condition`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// The partition ends it by itself, so a refused call can be repeated.
    Retry,
    /// A program opens the partition again.
    Reopen,
    /// An operator follows its message.
    Operator,
}

impl Condition {
    /// Every condition, in order.
    #[rustfmt::skip]
    pub const ALL: &[Condition] = &[
        Self::Serving, Self::NoStore, Self::Reconciling, Self::Starting, Self::Refilling,
        Self::Stopping, Self::Closed, Self::OffsetsUnread, Self::RestoredBackup, Self::Diverged,
        Self::BehindBucket, Self::Poisoned, Self::JournalLost, Self::DirectoryLost,
        Self::FilesRemoved,
    ];

    #[rustfmt::skip]
    fn verdicts_and_remedy(self) -> ([Verdict; Operation::Retain as usize + 1], Remedy) {
        use Remedy::{Operator, Reopen, Retry};
        let (ok, no) = (Verdict::Proceed, Verdict::Fail(self));
        let (read, next) = (Verdict::Wait(Event::BucketRead), Verdict::Wait(Event::Replaced));
        match self {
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
            Self::Diverged       => ([ok,    ok,  ok,   ok,  ok,     no,    no,   ok,   ok,    no,   no,   no],   Operator),
            Self::BehindBucket   => ([no,    ok,  ok,   ok,  ok,     no,    no,   ok,   ok,    no,   no,   no],   Operator),
            Self::Poisoned       => ([no,    ok,  ok,   ok,  ok,     no,    no,   no,   ok,    no,   no,   no],   Reopen),
            Self::JournalLost    => ([no,    ok,  ok,   ok,  ok,     ok,    no,   no,   ok,    no,   no,   no],   Operator),
            Self::DirectoryLost  => ([no,    ok,  ok,   ok,  ok,     ok,    no,   no,   no,    no,   no,   no],   Operator),
            Self::FilesRemoved   => ([no,    ok,  ok,   ok,  no,     no,    no,   no,   no,    no,   no,   no],   Operator),
        }
    }

    /// Whether `operation` runs, waits or fails in this condition.
    pub fn verdict(self, operation: Operation) -> Verdict {
        self.verdicts_and_remedy().0[operation as usize]
    }

    /// What ends this condition.
    pub fn remedy(self) -> Remedy {
        self.verdicts_and_remedy().1
    }
}

/// The conditions that hold for one partition. Their causes are independent, so several can hold at
/// once, and the strictest verdict counts.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ConditionSet(u16);

const _: () = assert!(Condition::ALL.len() <= u16::BITS as usize);

impl ConditionSet {
    pub(crate) fn with(self, condition: Condition, holds: bool) -> Self {
        let bit = 1 << condition as u16;
        ConditionSet(if holds { self.0 | bit } else { self.0 & !bit })
    }

    pub(crate) fn holds(self, condition: Condition) -> bool {
        self.0 & 1 << condition as u16 != 0
    }

    fn iter(self) -> impl Iterator<Item = Condition> {
        Condition::ALL.iter().copied().filter(move |it| self.holds(*it))
    }

    /// For reports only: a less severe condition may have a stricter verdict.
    pub(crate) fn most_severe(self) -> Condition {
        self.iter().max().unwrap_or(Condition::Serving)
    }

    /// The most severe of the conditions that come with a [`Fault`](crate::Fault).
    pub(crate) fn fault_condition(self) -> Option<Condition> {
        use Condition::{DirectoryLost, JournalLost, Poisoned};
        [DirectoryLost, JournalLost, Poisoned].into_iter().find(|it| self.holds(*it))
    }

    pub(crate) fn verdict(self, operation: Operation) -> Verdict {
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
    /// Only `Inner::set_condition` calls this.
    pub(crate) fn set(&self, condition: Condition, holds: bool) {
        if self.holds(condition) != holds {
            self.conditions.update(|it| it.with(condition, holds));
            self.changed.raise();
        }
    }

    pub(crate) fn conditions(&self) -> ConditionSet {
        self.conditions.get()
    }

    pub(crate) fn holds(&self, condition: Condition) -> bool {
        self.conditions().holds(condition)
    }

    pub(crate) fn verdict(&self, operation: Operation) -> Verdict {
        self.conditions().verdict(operation)
    }

    #[inline]
    pub(crate) fn allows(&self, operation: Operation) -> bool {
        self.conditions.get().0 == 0 || self.verdict(operation) == Verdict::Proceed
    }

    /// Returns the condition that refuses `operation` as an error.
    pub(crate) fn check(&self, operation: Operation) -> Result<(), Condition> {
        match self.verdict(operation) {
            Verdict::Proceed | Verdict::Wait(_) => Ok(()),
            Verdict::Fail(condition) => Err(condition),
        }
    }

    /// Ends once `operation` no longer has to wait, or the partition has stopped reading its bucket.
    pub(crate) async fn wait_until_decided(&self, operation: Operation) {
        while matches!(self.verdict(operation), Verdict::Wait(_))
            && self.allows(Operation::Maintain)
        {
            self.changed.wait().await;
        }
    }

    /// Ends once `operation` is refused.
    pub(crate) async fn wait_until_refused(&self, operation: Operation) {
        while self.check(operation).is_ok() {
            self.changed.wait().await;
        }
    }
}
