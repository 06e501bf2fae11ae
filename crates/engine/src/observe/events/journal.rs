//! Events of the journals.

use std::error::Error;
use std::path::Path;

use corelog_io::IoError;

use super::{EventLogger, emit};

impl EventLogger {
    pub(crate) fn log_journal_started(&self, path: &Path, bytes: u64) {
        emit!(self, "journal_started", "corelog::journal", INFO, { path = %path.display(), bytes, },
            "the journals take batches");
    }

    pub(crate) fn log_journal_start_failed(&self, error: &dyn Error) {
        emit!(self, "journal_not_started", "corelog::journal", WARN, { error = %error, },
            "cannot replace the journal files; appends go to the segments until a retry succeeds");
    }

    pub(crate) fn log_old_journals_kept(&self, path: &Path, partitions: usize) {
        emit!(self, "journal_kept", "corelog::journal", WARN,
            { path = %path.display(), partitions, },
            "the old journals stay, and no new ones start, until these partitions are opened and \
             have space for their batches, or are deleted");
    }

    pub(crate) fn log_journal_failed(&self, shard: usize, error: &IoError) {
        emit!(self, "journal_failed", "corelog::journal", ERROR, { shard, error = %error, },
            "a journal write or sync failed; appends go to the segments until the poisoned \
             partitions are reopened");
    }

    pub(crate) fn log_journal_stalled(&self, shard: usize) {
        emit!(self, "journal_stalled", "corelog::journal", WARN, { shard, },
            "the journal is full and a partition cannot be drained; appends go to the segments");
    }

    pub(crate) fn log_journal_resumed(&self, shard: usize) {
        emit!(self, "journal_resumed", "corelog::journal", INFO, { shard, },
            "the journal takes batches again");
    }

    pub(crate) fn log_journal_damaged(&self, path: &Path, batches: u64) {
        emit!(self, "journal_damaged", "corelog::damage", ERROR,
            { path = %path.display(), batches, },
            "journaled batches are corrupt; partitions report those that their segments lack");
    }

    pub(crate) fn log_journal_partly_unreadable(&self, error: &IoError) {
        emit!(self, "journal_incomplete", "corelog::damage", ERROR, { error = %error, },
            "part of a journal is unreadable, but no partition's last batch; partitions report \
             the batches that their segments lack");
    }

    pub(crate) fn log_journal_lost(&self, error: &IoError, partitions: usize, accept: &Path) {
        emit!(self, "journal_lost", "corelog::damage", ERROR,
            { error = %error, partitions, accept = %accept.display(), },
            "these partitions may have lost their last batches and are read-only; restore the \
             journal and restart, or accept the loss with `corelog-broker losses`");
    }

    pub(crate) fn log_journal_loss_accepted(&self, error: &IoError, partitions: usize) {
        emit!(self, "journal_loss_accepted", "corelog::damage", WARN,
            { error = %error, partitions, },
            "continuing without part of a journal; these partitions may reuse lost offsets");
    }

    pub(crate) fn log_journal_has_unknown_partitions(&self, partitions: usize) {
        emit!(self, "journal_unlisted", "corelog::journal", WARN, { partitions, },
            "the old journals stay, and no new ones start, because they have batches of partitions \
             that only the bucket's catalog may list; first resolve any error about the bucket, and \
             if this remains, see this event in docs/journal.md");
    }

    pub(crate) fn log_journal_quarantined(&self, path: &Path) {
        emit!(self, "journal_quarantined", "corelog::damage", WARN, { path = %path.display(), },
            "kept a journal that could not be replayed completely; delete it when it is not needed");
    }
}
