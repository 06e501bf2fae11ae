//! Losses at the end of a log, which recovery has truncated because of damage that a crash cannot
//! have caused.
//!
//! Before it truncates, recovery copies the removed bytes to `quarantine/{offset}.altered`. Losses
//! are listed from these files, so it does not matter which command ran the recovery. Accepting a
//! loss renames its file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, QUARANTINE_DIR, altered_file_name, earlier_altered_stem, names,
    next_any_header,
};
use corelog_io::{IoError, sort};
use corelog_shard::{PartitionId, PollError};
use futures_timer::Delay;

use super::survey::{LossSurvey, unverified_loss};
use super::{Loss, LossId};
use crate::api::poll::Poll;
use crate::data_dir::quarantine::Quarantine;
use crate::data_dir::{durable, list_dir};
use crate::lifecycle::tier::bucket_check::block_on_until;
use crate::limits::BUSY_RETRY_DELAY;

impl LossSurvey<'_> {
    pub(crate) fn tail_losses(&self, id: PartitionId, incarnation: u64) -> Vec<Loss> {
        // A cluster member has no tail losses. It fetches truncated messages that were committed
        // from other replicas, and reports those that it cannot get as `LossId::Messages`.
        if self.client.control.reconciler.opener().settings.is_replicated_state_machine {
            return Vec::new();
        }
        let losses = Quarantine::new(self.dir.root()).altered(id).and_then(|offsets| {
            offsets.into_iter().map(|at| self.tail_losses_at(id, incarnation, at)).collect()
        });
        losses.map(|all: Vec<_>| all.concat()).unwrap_or_else(|why| {
            vec![unverified_loss(id, &format!("cannot read its quarantine: {why}"))]
        })
    }

    /// Returns one loss for each time that the log was truncated at `offset`. All have the same
    /// `id` and `evidence`.
    fn tail_losses_at(
        &self,
        id: PartitionId,
        incarnation: u64,
        offset: u64,
    ) -> io::Result<Vec<Loss>> {
        let mut evidence = format!("incarnation {incarnation}");
        let mut causes = Vec::new();
        for path in self.quarantined_tail_paths(id, offset).map_err(io::Error::other)? {
            let file = fs::metadata(&path)?;
            evidence +=
                &format!(", {} bytes at {}.{}", file.len(), file.mtime(), file.mtime_nsec());
            causes.extend(self.describe_tail_loss(id, offset, &path)?);
        }
        let loss =
            |cause: &String| Loss::starting_at_offset(LossId::Tail(id, offset), offset, cause);
        Ok(causes.iter().map(|cause| Loss { evidence: evidence.clone(), ..loss(cause) }).collect())
    }

    /// Describes the loss of the tail that was copied to `path`. Returns `None` if its messages are
    /// in the log again, or if retention would have deleted them by now.
    fn describe_tail_loss(
        &self,
        id: PartitionId,
        offset: u64,
        path: &Path,
    ) -> io::Result<Option<String>> {
        let last = last_batch_header_in_file(path, id, offset)?;
        let end = last.and_then(|last| last.end_offset()).unwrap_or(offset.saturating_add(1));
        let bounds = self.call_with_deadline(|| self.client.log(id).bounds()).and_then(Result::ok);
        if bounds.is_some_and(|it| it.start >= end)
            || last.is_some_and(|it| self.log_contains_batch(id, &it))
        {
            return Ok(None);
        }
        Ok(Some(format!(
            "recovery truncated {} or more messages at damage that no crash explains; a copy is in {}",
            end - offset,
            path.display()
        )))
    }

    /// Whether the log contains this batch, for example after a journal replay. A different batch
    /// at the same offset would have a later timestamp.
    fn log_contains_batch(&self, id: PartitionId, batch: &BatchHeader) -> bool {
        let first = block_on_until(self.deadline, async {
            loop {
                match self.client.poll(id, Poll::offset(batch.base_offset).max_messages(1)).await {
                    Err(PollError::Busy) => Delay::new(BUSY_RETRY_DELAY).await,
                    polled => {
                        let records = polled.ok()?;
                        let first = records.iter().next()?.ok()?;
                        return Some((first.offset(), first.timestamp()));
                    }
                }
            }
        });
        first.flatten() == Some((batch.base_offset, batch.base_timestamp))
    }

    /// Returns the paths of the numbered copies from earlier truncations at `offset`, followed by
    /// the copy from the latest truncation.
    fn quarantined_tail_paths(
        &self,
        id: PartitionId,
        offset: u64,
    ) -> Result<Vec<PathBuf>, IoError> {
        let dir = self.dir.partition_dir(id).join(QUARANTINE_DIR);
        let earlier = earlier_altered_stem(offset) + ".";
        let is_earlier =
            |it: &&fs::DirEntry| it.file_name().to_string_lossy().starts_with(&earlier);
        let mut copies =
            Vec::from_iter(list_dir(&dir)?.iter().filter(is_earlier).map(fs::DirEntry::path));
        sort::ascending(&mut copies);
        copies.push(dir.join(altered_file_name(offset)));
        Ok(copies)
    }

    /// Accepts the loss by renaming the copies to numbered `.accepted` names, so that another
    /// truncation at this offset counts as a new loss.
    pub(super) fn accept_tail_loss(&self, id: PartitionId, offset: u64) -> Result<(), IoError> {
        self.quarantined_tail_paths(id, offset)?.iter().try_for_each(|from| {
            let name = |n: u64| from.with_file_name(names::accepted_tail_name(offset, n));
            let to = (0..).map(name).find(|path| !path.exists()).expect("a number is free");
            durable::rename(from, &to)
        })
    }
}

/// Returns the batch header with the highest offset in the quarantined tail at `path`. Its batch
/// may be damaged.
fn last_batch_header_in_file(
    path: &Path,
    id: PartitionId,
    offset: u64,
) -> io::Result<Option<BatchHeader>> {
    let file = File::open(path)?;
    let mut window = [0; 16 * BATCH_HEADER_LEN];
    let len = file.metadata()?.len();
    let mut at = 0;
    let mut last = None::<BatchHeader>;
    while at < len {
        // The file was stored without its trailing zeros, so pad the window with zeros.
        window.fill(0);
        let filled = (len - at).min(window.len() as u64) as usize;
        file.read_exact_at(&mut window[..filled], at)?;
        at += match next_any_header(&window) {
            None => (window.len() - BATCH_HEADER_LEN) as u64,
            // A damaged length must not hide later batches, so the search continues at the next
            // byte instead of skipping the batch.
            Some((found, header)) => {
                let possible = last.map_or(offset, |it| it.base_offset)
                    ..=offset.saturating_add(at + found as u64);
                let is_ours = header.partition_id == u64::from(id.partition);
                if is_ours && possible.contains(&header.base_offset) {
                    last = Some(header);
                }
                found as u64 + 1
            }
        };
    }
    Ok(last)
}
