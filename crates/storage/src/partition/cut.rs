//! Truncates or resets a log: the partition closes, its files change, and a new one opens.
//!
//! Opening again discards every cache, hint and index that could describe the removed batches.

use std::rc::Rc;

use corelog_format::{Expect, IndexEntry, Mark};
use corelog_io::{Disk, Open, Platform};

use super::Partition;
use crate::batch::{Ack, Answer};
use crate::error::{CloseError, LogError, OpenError};
use crate::recover::{OpenReport, shorten};
use crate::segment::index;
use crate::segment::scanner::{ReadFault, Walker};
use crate::segment::set::index_path;

/// Bytes read at once between an index entry and the cut.
const READ_BYTES: usize = 64 << 10;

/// A change to the end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Removes the batches from this offset on.
    Truncate(u64),
    /// Removes every batch; the log continues at this offset.
    Reset(u64),
}

/// A [`Cut`] that [`Partition::plan_cut`] has accepted.
#[derive(Debug)]
pub struct CutPlan(Plan);

#[derive(Debug)]
enum Plan {
    Truncate(Mark),
    Reset(u64),
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Waits for earlier appends and trims and checks `cut`, changing nothing. Make no other call that changes
    /// the partition between this and [`Partition::cut`].
    ///
    /// # Errors
    /// See [`LogError`].
    pub async fn plan_cut(&self, cut: Cut) -> Result<CutPlan, LogError> {
        self.flush(Ack::Written).await?;
        if self.inner.link.is_some() {
            super::drain::drain(&self.inner).await?;
        }
        self.inner.trims.idle().await;
        if self.inner.is_pinned() {
            return Err(LogError::BackupRunning);
        }
        let (Cut::Truncate(offset) | Cut::Reset(offset)) = cut;
        let last = self.inner.appender.borrow().appended();
        let (start, end) = (self.watermarks().start(), last.next_offset);
        let visible = self.inner.view.visible.get().clamp(start, end);
        Ok(CutPlan(match cut {
            _ if offset < visible => return Err(LogError::Visible { offset, visible }),
            // Beyond the end it is like a trim, which the bucket's manifest can follow.
            Cut::Reset(_) if self.inner.view.remote.is_some() && !self.skips_ahead(offset, end) => {
                return Err(LogError::Tiered);
            }
            Cut::Reset(_) => Plan::Reset(offset),
            Cut::Truncate(_) if offset == end => Plan::Truncate(last),
            Cut::Truncate(_) if offset == start => Plan::Truncate(shorten::empty_at(start)),
            Cut::Truncate(_) if offset < end => Plan::Truncate(self.mark_at(offset).await?),
            Cut::Truncate(_) => return Err(LogError::OutOfRange { offset, start, end }),
        }))
    }

    fn skips_ahead(&self, offset: u64, end: u64) -> bool {
        self.inner.shared.has_replicas() && offset > end
    }

    /// Closes this partition, carries out `plan` durably and returns the partition that replaces it.
    /// Not cancel-safe.
    ///
    /// # Errors
    /// The partition stays closed. After an error or a crash, opening it finds the new log or a prefix
    /// of the old one; a truncation never loses what it was to keep.
    pub async fn cut(&self, plan: CutPlan) -> Result<(Self, OpenReport), OpenError> {
        let inner = &self.inner;
        inner.is_replaced.set(true);
        match self.close().await {
            Ok(()) => {}
            Err(CloseError::Io(error)) => return Err(error.into()),
            Err(CloseError::Poisoned(fault)) => return Err(fault.error.duplicate().into()),
            Err(CloseError::Closed) => {
                return Err(OpenError::Locked { path: inner.place.dir.clone() });
            }
        }
        let (shared, place, config) = (&inner.shared, &*inner.place, &*inner.config);
        match plan.0 {
            Plan::Truncate(mark) => shorten::truncate(shared, place, config, mark).await?,
            Plan::Reset(offset) => shorten::reset(shared, place, config, offset).await?,
        }
        self.successor().await
    }

    /// True once [`Partition::cut`] has begun: a poll that fails with `Closed` belongs to the successor.
    pub fn is_replaced(&self) -> bool {
        self.inner.is_replaced.get()
    }

    /// The end of a log that stops at `offset`, which is above the start.
    async fn mark_at(&self, offset: u64) -> Result<Mark, LogError> {
        let begins_segment = self.inner.view.segments.borrow().holding(offset) == Some(offset);
        match self.batch_ending_at(offset).await {
            // The previous segment stays sealed.
            Ok(mark) if begins_segment => Ok(Mark { segment: offset, position: 0, ..mark }),
            Err(LogError::Damaged { .. }) if begins_segment => Ok(shorten::empty_at(offset)),
            // Retention has just removed it.
            Err(LogError::Io(error)) if begins_segment && error.is_not_found() => {
                Ok(shorten::empty_at(offset))
            }
            found => found,
        }
    }

    async fn batch_ending_at(&self, offset: u64) -> Result<Mark, LogError> {
        let inner = &self.inner;
        let disk = inner.shared.platform().disk();
        let segment = inner.view.segments.borrow().holding(offset - 1);
        let segment = segment.ok_or(LogError::Damaged { offset })?;
        let is_active = segment == inner.view.segments.borrow().active();
        let entry = if is_active {
            inner.view.index.borrow().at_offset(offset - 1)
        } else {
            let opened = disk.open(&index_path(&inner.place.dir, segment), index::OPEN).await;
            let index = index::load(opened, inner.config.index_step).await;
            index.and_then(|index| index.at_offset(offset - 1))
        };
        let file =
            Rc::new(inner.shared.open(&inner.view.log_path(segment), Open::default()).await?);
        let origin = IndexEntry { base_offset: segment, base_timestamp: 0, position: 0 };
        // If the index is wrong, the whole segment is walked.
        for from in entry.into_iter().chain([origin]) {
            let expect = Expect {
                partition_id: Some(u64::from(inner.place.partition_id)),
                next_offset: Some(from.base_offset),
                after_timestamp: None,
                time_may_go_back: true,
            };
            let mut walker = Walker::new(
                Rc::clone(&file),
                from.position,
                u64::MAX,
                u64::MAX,
                expect,
                READ_BYTES,
            );
            loop {
                let header = match walker.next().await {
                    Ok(Some(batch)) => batch.header,
                    Err(ReadFault::Io(error)) => return Err(error.into()),
                    Ok(None) | Err(ReadFault::Damage(_)) => break,
                };
                let (start, end) = (header.base_offset, header.end_offset().unwrap_or(u64::MAX));
                if end > offset {
                    return Err(LogError::InsideBatch { offset, start, end });
                }
                if end == offset {
                    let (position, last_timestamp) = (walker.position(), header.base_timestamp);
                    return Ok(Mark { segment, position, next_offset: offset, last_timestamp });
                }
            }
        }
        Err(LogError::Damaged { offset })
    }
}
