//! Tails that recovery has truncated although no crash explains their damage.
//!
//! The evidence is the copy `quarantine/{offset}.altered`, which recovery stores before it truncates. So the
//! loss is listed whichever command ran that recovery. Acceptance renames the copy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, QUARANTINE_DIR, next_any_header, segment_file_name,
};
use corelog_io::IoError;
use corelog_shard::{PartitionId, PollError};
use futures_timer::Delay;

use super::survey::{BUSY_WAIT, Survey, unverified};
use super::{Loss, LossId};
use crate::api::poll::Poll;
use crate::data_dir::durable;
use crate::data_dir::quarantine::Quarantine;
use crate::lifecycle::tier::bucket_check::before;

impl Survey<'_> {
    pub(super) fn tails(&self, id: PartitionId, incarnation: u64) -> Vec<Loss> {
        // A cluster refills its committed offsets, or lists them as lost messages.
        if self.client.control.works.opener().rules.state_machine {
            return Vec::new();
        }
        let losses = Quarantine::new(self.dir.root()).altered(id).and_then(|offsets| {
            offsets
                .into_iter()
                .filter_map(|at| self.tail(id, incarnation, at).transpose())
                .collect()
        });
        losses.unwrap_or_else(|why| {
            vec![unverified(id, &format!("cannot read its quarantine: {why}"))]
        })
    }

    /// `None` if the messages are back in the log, or would have been deleted by now.
    fn tail(&self, id: PartitionId, incarnation: u64, offset: u64) -> io::Result<Option<Loss>> {
        let path = self.copy_of_tail(id, offset);
        let (file, last) = (fs::metadata(&path)?, last_header(&path, id, offset)?);
        let end = last.and_then(|last| last.end_offset()).unwrap_or(offset.saturating_add(1));
        let bounds = self.call(|| self.client.log(id).bounds()).and_then(Result::ok);
        if bounds.is_some_and(|it| it.start >= end) || last.is_some_and(|it| self.holds(id, &it)) {
            return Ok(None);
        }
        let cause = format!(
            "recovery truncated {} or more messages at damage that no crash explains; a copy is in {}",
            end - offset,
            path.display()
        );
        let evidence = format!(
            "incarnation {incarnation}, {} bytes at {}.{}",
            file.len(),
            file.mtime(),
            file.mtime_nsec()
        );
        Ok(Some(Loss { evidence, ..Loss::from_offset(LossId::Tail(id, offset), offset, &cause) }))
    }

    /// True if the log has this batch, for example from the journal. A later one has a later timestamp.
    fn holds(&self, id: PartitionId, batch: &BatchHeader) -> bool {
        let first = before(self.deadline, async {
            loop {
                match self.client.poll(id, Poll::offset(batch.base_offset).max_messages(1)).await {
                    Err(PollError::Busy) => Delay::new(BUSY_WAIT).await,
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

    fn copy_of_tail(&self, id: PartitionId, offset: u64) -> PathBuf {
        self.dir.partition(id).join(QUARANTINE_DIR).join(format!("{offset:020}.altered"))
    }

    /// Keeps the copy under a numbered name, so that another truncation at this offset is a new loss.
    pub(super) fn accept_tail(&self, id: PartitionId, offset: u64) -> Result<(), IoError> {
        let from = self.copy_of_tail(id, offset);
        let name =
            |n: u64| from.with_file_name(format!("{}.accepted.{n}", segment_file_name(offset)));
        let to = (0..).map(name).find(|path| !path.exists()).expect("a number is free");
        durable::rename(&from, &to)
    }
}

/// The header with the highest offset in the copy of a tail. Its batch may be damaged.
fn last_header(path: &Path, id: PartitionId, offset: u64) -> io::Result<Option<BatchHeader>> {
    let (file, mut window) = (File::open(path)?, [0; 16 * BATCH_HEADER_LEN]);
    let (len, mut at, mut last) = (file.metadata()?.len(), 0, None::<BatchHeader>);
    while at < len {
        // The copy lacks its trailing zeros.
        window.fill(0);
        let filled = (len - at).min(window.len() as u64) as usize;
        file.read_exact_at(&mut window[..filled], at)?;
        at += match next_any_header(&window) {
            None => (window.len() - BATCH_HEADER_LEN) as u64,
            // A damaged length must not hide later batches, so the search continues inside each.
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
