//! Reads batches from this node's partitions or from a peer's, and for a peer.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use corelog::Poll;
use corelog::format::{BatchHeader, UnverifiedBatch};
use corelog::stats::Condition;

use super::Store;
use super::calls::{damage_end, failed, retry};
use super::wal::Inlined;
use crate::entry::{Batch, Level, Life, batch_of};
use crate::net::peers::{Query, Response};

const RESPONSE_BYTES: usize = 1 << 20;

/// What a log has at an offset.
pub(crate) enum Fetched {
    /// The batch that holds it, and possibly more.
    Batches(Vec<(BatchHeader, Bytes)>),
    /// Everything below this offset was deleted.
    Deleted(u64),
    /// The batches up to this offset are damaged or missing.
    Missing(u64),
}

/// The batches at the start of `bytes` that verify.
pub(crate) fn whole_batches(bytes: Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    split(bytes).take_while(|(_, batch)| {
        UnverifiedBatch::new(batch).and_then(UnverifiedBatch::verify_stored).is_ok()
    })
}

fn split(mut bytes: Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    std::iter::from_fn(move || {
        let header = *UnverifiedBatch::split_first(&bytes).ok()?.0.header();
        Some((header, bytes.split_to(header.batch_length as usize)))
    })
}

impl Store {
    /// Reads about `bytes` from this node's partition, hidden batches included.
    pub(super) async fn read_local(
        &self,
        life: Life,
        offset: u64,
        bytes: usize,
    ) -> io::Result<Fetched> {
        let Some(log) = self.log(life) else { return Ok(Fetched::Deleted(u64::MAX)) };
        let result = match retry(|| log.read_batches(Poll::offset(offset).max_bytes(bytes))).await {
            Ok(records) if records.first_offset().is_some_and(|first| first <= offset) => {
                // A copy, because a slow receiver must not hold the engine's buffers.
                return Ok(Fetched::Batches(split(records.slices().concat().into()).collect()));
            }
            Ok(records) => Ok(records.first_offset().unwrap_or(records.end_offset())),
            Err(error) => Err(error),
        };
        let level = self.state().level;
        let start = self.with_track(life, |track| track.start);
        match result {
            _ if !self.is_current(life) => Ok(Fetched::Deleted(u64::MAX)),
            _ if offset < start => Ok(Fetched::Deleted(start)),
            // The local start is all that this level knows.
            Ok(first) if first > offset && level == Level::One => Ok(Fetched::Deleted(first)),
            Ok(first) => Ok(Fetched::Missing(if first > offset { first } else { u64::MAX })),
            Err(error) => {
                damage_end(&error).map(Fetched::Missing).ok_or_else(|| failed(life)(error))
            }
        }
    }

    /// Reads from the committed `offset`, out of this node's partition or its quarantine.
    async fn read_own(&self, life: Life, offset: u64, bytes: usize) -> io::Result<Fetched> {
        let local = self.read_local(life, offset, bytes).await?;
        let Fetched::Missing(_) = local else { return Ok(local) };
        Ok(self.quarantined_committed(life, offset).await.map_or(local, Fetched::Batches))
    }

    /// Reads about `bytes` from the committed `offset`, out of any sound copy.
    pub(crate) async fn read_committed(
        &self,
        life: Life,
        offset: u64,
        bytes: usize,
    ) -> io::Result<Fetched> {
        let start = self.with_track(life, |track| track.start);
        if offset < start {
            return Ok(Fetched::Deleted(start));
        }
        let local = self.read_own(life, offset, bytes).await;
        if matches!(local, Ok(Fetched::Missing(_)) | Err(_)) {
            let found = self.peers.read(&Query::Committed(life, offset)).await;
            let batches: Vec<_> = whole_batches(found.unwrap_or_default()).collect();
            if batches.first().is_some_and(|(first, _)| first.base_offset == offset) {
                return Ok(Fetched::Batches(batches));
            }
        }
        local
    }

    /// Responds to [`Query::Committed`].
    pub(crate) async fn serve_committed(&self, life: Life, offset: u64) -> Response {
        let committed = self.state().tracks.get(&life).map_or(0, |track| track.committed);
        if offset >= committed {
            return Response::Behind;
        }
        respond(self.read_own(life, offset, RESPONSE_BYTES).await, |header| {
            header.base_offset < committed
        })
    }

    /// Responds to [`Query::AcceptedLoss`].
    pub(crate) async fn serve_accepted_loss(&self, life: Life, offset: u64) -> Response {
        let committed = self.state().tracks.get(&life).map_or(0, |track| track.committed);
        let Some(log) = self.log(life).filter(|_| offset < committed) else {
            return Response::Behind;
        };
        match log.accepted_losses().await {
            Ok(all) => Response::AcceptedLoss(all.into_iter().find(|it| it.contains(&offset))),
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    /// Responds to [`Query::AdoptLoss`].
    pub(crate) async fn adopt_loss(&self, life: Life, offsets: Range<u64>) -> Response {
        let Some(log) = self.log(life) else { return Response::Behind };
        match retry(|| log.adopt_loss(offsets.clone())).await {
            Ok(()) => Response::AcceptedLoss(Some(offsets)),
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    /// Has the engine count the messages that it has yet to check or copy.
    pub(crate) async fn count_missing(&self) -> io::Result<()> {
        let before = self.state().missing_messages;
        let stats = retry(|| self.client.stats()).await.map_err(io::Error::other)?;
        let all = || stats.shards.iter().flat_map(|shard| &shard.partitions).map(|(_, it)| it);
        // A partition that is being reopened has forgotten its holes.
        let least = if all().any(|it| it.condition == Condition::Closed) { before } else { 0 };
        let counted = least.max(all().map(|it| it.missing_messages).sum());
        let mut state = self.state();
        state.missing_messages = state.missing_messages - before + counted;
        Ok(())
    }

    /// Responds to [`Query::Batch`]. `Damaged` and `Deleted` mean that this node has the entry.
    pub(crate) async fn serve_batch(&self, index: u64, wanted: &Batch) -> Response {
        let held = self.state().slots.get(&index).and_then(|slot| {
            let is_same = batch_of(&slot.entry)?.checksum == wanted.checksum;
            is_same.then(|| slot.at.filter(|_| slot.is_inline))
        });
        if let Some(Some(at)) = held
            && let Ok(body) = Inlined::default().get(&self.wal, at, wanted.len as usize).await
        {
            return Response::Batches(body);
        }
        let has_entry = held.is_some() || index < self.state().next_to_apply();
        let local = self.read_local(wanted.life, wanted.base, 1).await;
        match respond(local, |header| wanted.is(header)) {
            found @ Response::Batches(_) => found,
            _ if let Some(body) = self.quarantined_batch(wanted).await => Response::Batches(body),
            Response::Damaged | Response::Deleted if !has_entry => Response::Behind,
            response => response,
        }
    }
}

fn respond(read: io::Result<Fetched>, is_wanted: impl Fn(&BatchHeader) -> bool) -> Response {
    match read {
        Ok(Fetched::Batches(batches)) => {
            let wanted = batches.into_iter().take_while(|(header, _)| is_wanted(header));
            let bytes = wanted.map(|(_, batch)| batch).collect::<Vec<_>>().concat();
            if bytes.is_empty() { Response::Behind } else { Response::Batches(bytes.into()) }
        }
        Ok(Fetched::Deleted(_)) => Response::Deleted,
        Ok(Fetched::Missing(_)) => Response::Damaged,
        Err(error) => Response::Failed(error.to_string()),
    }
}
