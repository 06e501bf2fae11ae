//! openraft's log reader. Only reads for replication include the batches' bytes; the state machine
//! fetches the bytes itself.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::internal::SourceError;
use openraft::RaftLogReader;

use super::Store;
use super::batch_reads::{ReadOutcome, verified_batches};
use super::engine_calls::partition_error;
use super::wal::InlineBatchReader;
use crate::entry::{Batch, Entry, FeatureLevel, LogId, Types, Vote, batch_of_mut, estimated_bytes};
use crate::net::peers::PeerQuery;
use crate::tasks::boxed;

/// A request to a follower includes no further entries once it has this many bytes.
const APPEND_REQUEST_TARGET_BYTES: usize = 1 << 20;
/// How long a leader waits for the commit of an entry whose batch it cannot find.
const MISSING_BATCH_TIMEOUT: Duration = Duration::from_secs(2);
const BATCH_LOST_EVERYWHERE_ADVICE: &str = "no other node has it; if the others cannot elect a leader, run \
    `corelog-broker cluster force-init` on the most current node";

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let state = self.state();
        let slots = state.entries_by_index.range((range.start_bound(), Bound::Unbounded));
        let described = slots.take_while(|(index, _)| range.contains(index)).map(|(_, slot)| {
            let mut entry = slot.entry.clone();
            batch_of_mut(&mut entry).into_iter().for_each(|batch| batch.body = None);
            entry
        });
        Ok(described.collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().hard_state.vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for (_, slot) in
            self.state().entries_by_index.range(start..).take_while(|(index, _)| **index < end)
        {
            found.push((
                slot.entry.clone(),
                slot.wal_offset.filter(|_| slot.is_batch_stored_in_wal),
            ));
            bytes += estimated_bytes(&slot.entry, true);
            if bytes >= APPEND_REQUEST_TARGET_BYTES {
                break;
            }
        }
        let mut entries = Vec::with_capacity(found.len());
        let mut inline_reader = InlineBatchReader::default();
        for (mut entry, inline_at) in found {
            let id = entry.log_id;
            if let Some(batch) =
                batch_of_mut(&mut entry).filter(|it| it.body.is_none() && !it.lacks_payload)
            {
                let body = match inline_at {
                    Some(at) => inline_reader
                        .read_batch(&self.wal_client, at, batch.len as usize)
                        .await
                        .map(Some),
                    None => self.read_batch_of_entry(id, batch).await,
                };
                batch.lacks_payload = matches!(body, Ok(None));
                batch.body = body.as_ref().ok().cloned().flatten();
                let slot = self
                    .state()
                    .entries_by_index
                    .get(&entry.log_id.index)
                    .map(|slot| slot.entry.log_id);
                // The entry was truncated or purged during the read.
                if slot != Some(entry.log_id) {
                    break;
                }
                self.stop_node_on_error(body)?;
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

impl Store {
    /// Reads the batch that the entry `id` refers to, from this node or a peer. `None` means that
    /// the entry is to be sent without payload.
    async fn read_batch_of_entry(&self, id: LogId, batch: &Batch) -> io::Result<Option<Bytes>> {
        let began = Instant::now();
        loop {
            match boxed(self.read_local(batch.partition, batch.base, 1)).await {
                Ok(ReadOutcome::Batches(mut found)) if batch.matches_header(&found[0].0) => {
                    return Ok(Some(found.swap_remove(0).1));
                }
                Ok(ReadOutcome::DeletedBelow(start)) if start >= batch.end.offset => {
                    return Ok(None);
                }
                _ if let Some(body) = self.quarantined_batch(batch).await => return Ok(Some(body)),
                _ => {}
            }
            let found = self.peers.fetch_batches(&PeerQuery::Batch(id.index, batch.clone())).await;
            // These two errors mean that a peer has this entry too, but not its batch. The entry is
            // then sent without payload, as a committed entry would be. Waiting for its commit
            // might never end: after a restart no entry is known to be committed, and the leader
            // may have to send this entry just to find out where a follower's log ends.
            let peer_has_entry = matches!(found, Err(SourceError::Damaged | SourceError::Deleted));
            if let Some((_, body)) = verified_batches(found.clone().unwrap_or_default())
                .find(|(it, _)| batch.matches_header(it))
            {
                return Ok(Some(body));
            }
            {
                let state = self.state();
                // Send the entry without payload. The follower then lacks the batch, like every
                // other node.
                if state.level >= FeatureLevel::Two
                    && id.index >= state.level_upgrade_entry_index
                    && (peer_has_entry || id.index < state.next_to_apply())
                {
                    return Ok(None);
                }
            }
            // The entry may never have been acknowledged. Fail, so that this node pauses and the
            // others can elect a leader that lacks the entry.
            if began.elapsed() > MISSING_BATCH_TIMEOUT {
                let advice = match found {
                    Err(SourceError::Unavailable(why)) => {
                        format!("a node that may have it is unavailable ({why})")
                    }
                    _ => BATCH_LOST_EVERYWHERE_ADVICE.to_owned(),
                };
                let why = format!("the batch at offset {} is damaged, and {advice}", batch.base);
                return Err(partition_error(batch.partition)(why));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
