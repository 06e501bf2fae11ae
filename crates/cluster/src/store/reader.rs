//! openraft's log reader. Only replication gets the bytes of batches; the state machine finds them itself.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use corelog::{Poll, Records};
use openraft::RaftLogReader;

use super::Store;
use super::calls::{failed, retry};
use super::recover::damaged;
use super::wal::Inlined;
use crate::entry::{Batch, Entry, Life, Types, Vote, batch_of_mut, weight};

/// A request to a follower ends with the entry that reaches this many bytes.
const REQUEST_BYTES: usize = 1 << 20;

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let state = self.state();
        let slots = state.slots.range((range.start_bound(), Bound::Unbounded));
        let described = slots.take_while(|(index, _)| range.contains(index)).map(|(_, slot)| {
            let mut entry = slot.entry.clone();
            batch_of_mut(&mut entry).into_iter().for_each(|batch| batch.body = None);
            entry
        });
        Ok(described.collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().own.vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (_, slot) in self.state().slots.range(start..).take_while(|(index, _)| **index < end) {
            found.push((slot.entry.clone(), slot.at.filter(|_| slot.is_inline)));
            bytes += weight(&slot.entry, true);
            if bytes >= REQUEST_BYTES {
                break;
            }
        }
        let (mut entries, mut inlined) = (Vec::with_capacity(found.len()), Inlined::default());
        for (mut entry, inline_at) in found {
            if let Some(batch) =
                batch_of_mut(&mut entry).filter(|it| it.body.is_none() && !it.is_hollow)
            {
                let body = match inline_at {
                    Some(at) => inlined.get(&self.wal, at, batch.len as usize).await.map(Some),
                    None => self.referenced(batch).await,
                };
                batch.is_hollow = matches!(body, Ok(None));
                batch.body = body.as_ref().ok().cloned().flatten();
                let slot =
                    self.state().slots.get(&entry.log_id.index).map(|slot| slot.entry.log_id);
                // It was truncated or purged during the read.
                if slot != Some(entry.log_id) {
                    break;
                }
                self.check(body)?;
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

impl Store {
    /// Whole batches from `offset`, or from the partition's start if that is later. `None` if the life has
    /// ended.
    pub(crate) async fn read(
        &self,
        life: Life,
        offset: u64,
        bytes: usize,
    ) -> io::Result<Option<Records>> {
        // Pinned before the check, so it cannot reach the next life.
        let log = self.client.log(life.id());
        if !self.is_current(life) {
            return Ok(None);
        }
        match retry(|| log.read_batches(Poll::offset(offset).max_bytes(bytes))).await {
            Ok(records) => Ok(Some(records)),
            Err(_) if !self.is_current(life) => Ok(None),
            Err(error) => Err(failed(life)(error)),
        }
    }

    /// The bytes of a batch that only its partition has; `None` if they were deleted.
    async fn referenced(&self, batch: &Batch) -> io::Result<Option<Bytes>> {
        let Some(records) = self.read(batch.life, batch.base, 1).await? else { return Ok(None) };
        if records.first_offset().unwrap_or(records.end_offset()) >= batch.end.offset {
            return Ok(None);
        }
        match records.batches().next() {
            Some(Ok(found)) if found.header().batch_checksum == batch.checksum => {
                Ok(Some(Bytes::copy_from_slice(found.bytes())))
            }
            _ => Err(damaged(format!(
                "{} lacks the batch at offset {}",
                batch.life.id(),
                batch.base
            ))),
        }
    }
}
