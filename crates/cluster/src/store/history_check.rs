//! Proves at startup that a partition's batches belong to the log, before any of them becomes visible.
//!
//! 1. If the directory has missed a [fork](super::forks), each batch after the fork needs its own proof.
//!    A later batch proves nothing there, because a journal may have been replayed onto the stale log.
//! 2. The last remaining batch is compared with the entry log, the checkpoint or a peer. This finds forks
//!    that have no record, such as those of earlier releases.
//!
//! What fails is set aside, and recovery leaves a hole for it. No checkpoint is taken before that, and
//! the directory stays stale until then, so an interrupted proof is repeated.

use std::collections::HashMap;
use std::io;
use std::ops::Range;

use corelog::format::BatchHeader;
use corelog::replication::LogBounds;
use tokio::sync::Mutex;

use super::batch_reads::ReadOutcome;
use super::discard::DiscardReason;
use super::engine_calls::partition_error;
use super::peer_evidence::{NoPeerCopy, PeerEvidence, WAITING_FOR_PEER};
use super::{Store, mark_lost};
use crate::entry::{Batch, LogEnd, PartitionIncarnation, batch_of};

const READ_BYTES: usize = 1 << 20;

/// How a stored batch compares with the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Same,
    Different,
    /// Only the checkpoint contradicts it. That is not conclusive: the timestamp of a partition that has
    /// had no send since the cluster was initialised may be that of a recovery.
    Inconclusive(NoPeerCopy),
    Unknown(NoPeerCopy),
}

/// The evidence of one startup.
pub(super) struct HistoryCheck<'s> {
    store: &'s Store,
    /// The batches that the entries name above each committed end, in order.
    entries: HashMap<PartitionIncarnation, Vec<Batch>>,
    peer_evidence: Mutex<PeerEvidence<'s>>,
    /// The operator has given up the peers, so the node does not wait for them.
    is_force_init: bool,
}

impl<'s> HistoryCheck<'s> {
    pub(super) fn new(store: &'s Store, is_force_init: bool) -> Self {
        let peer_evidence = PeerEvidence::new(store).into();
        let (state, mut entries) = (store.state(), HashMap::<_, Vec<_>>::new());
        for batch in state.slots.values().filter_map(|slot| batch_of(&slot.entry)) {
            if batch.base >= state.partitions[&batch.partition].committed {
                entries.entry(batch.partition).or_default().push(batch.clone());
            }
        }
        HistoryCheck { store, entries, peer_evidence, is_force_init }
    }

    /// Sets aside the tail that fails the proof. The partition has these `bounds`.
    ///
    /// # Errors
    /// Besides storage errors: the log differs, and only a peer that is unavailable can tell from where.
    pub(super) async fn check(
        &self,
        partition: PartitionIncarnation,
        bounds: LogBounds,
    ) -> io::Result<()> {
        let store = self.store;
        // An earlier run has proven what is visible or evicted.
        let proven = bounds.visible.max(bounds.local_start);
        let (stale_from, mut end) = (store.stale_from(partition).await?, bounds.end);
        if let Some(fork) = stale_from {
            end = self.first_unverified_offset(partition, fork.max(proven)..end).await?;
        }
        let last = LogEnd { offset: end, timestamp: bounds.last_timestamp };
        let logged = self.entry_at(partition, end.wrapping_sub(1)).map(|it| it.end);
        if logged.unwrap_or(self.checkpointed_end(partition)) != last {
            end = self
                .first_diverging_offset(partition, proven.max(self.start_offset(partition))..end)
                .await?;
        }
        if stale_from.is_some() || end < bounds.end {
            // Entries whose batches this directory lacks may have been acknowledged.
            mark_lost(&store.dir, partition.incarnation())?;
        }
        if end < bounds.end {
            if stale_from.is_none_or(|fork| end < fork) {
                store.begin_fork(partition, end).await?;
            }
            store.with_progress(partition, |progress| progress.stored = bounds.end);
            store.truncate_partition(partition, end, DiscardReason::Stale).await?;
        }
        Ok(())
    }

    /// The offset of the first batch in `offsets` that has no proof, or else their end.
    ///
    /// A sole member has the only copy, so it keeps such batches unless a later one is contradicted.
    /// Deleted batches have no witness, so they stay only if a later one is proven. They are never served, but
    /// repairs and uploads compare them.
    async fn first_unverified_offset(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> io::Result<u64> {
        let is_sole = self.store.peers.ids().is_empty();
        let (mut next, mut first) = (offsets.start, None);
        while next < offsets.end {
            let batches = match self.store.read_local(partition, next, READ_BYTES).await? {
                ReadOutcome::Batches(batches) => batches,
                // A later batch may be the last sound copy.
                ReadOutcome::Missing(resume) | ReadOutcome::Deleted(resume) => {
                    first.get_or_insert(next);
                    next = resume.max(next + 1);
                    continue;
                }
            };
            for (header, _) in batches {
                let unproven = *first.get_or_insert(header.base_offset);
                next = Batch::new(partition, &header).end.offset;
                if next <= self.start_offset(partition) {
                    continue;
                }
                match self.classify_batch(partition, &header).await {
                    Verdict::Same => first = None,
                    Verdict::Unknown(_) if is_sole => {}
                    _ => return Ok(unproven),
                }
            }
        }
        Ok(first.filter(|_| !is_sole).unwrap_or(offsets.end))
    }

    /// The offset from which the last batches in `offsets` differ from the log, or else their end.
    async fn first_diverging_offset(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> io::Result<u64> {
        let store = self.store;
        // On such a node the entry may be the wrong one, and the leader's batches decide.
        let are_entries_sound = !store.is_suspect() && !store.has_staged_batches();
        let last =
            self.entries.get(&partition).and_then(|it| it.last()).filter(|_| are_entries_sound);
        let logged =
            last.map_or(store.with_progress(partition, |it| it.committed), |it| it.end.offset);
        let mut end = offsets.end;
        // An unreadable batch is left to repair.
        while end.min(logged) > offsets.start
            && let Ok(ReadOutcome::Batches(found)) =
                store.read_local(partition, end.min(logged) - 1, 1).await
        {
            let header = &found[0].0;
            match self.classify_batch(partition, header).await {
                Verdict::Different => end = header.base_offset,
                // The directory has missed no fork below here, and nothing contradicts it.
                Verdict::Unknown(_) if end == offsets.end => break,
                Verdict::Inconclusive(NoPeerCopy::Temporary)
                | Verdict::Unknown(NoPeerCopy::Temporary)
                    if !self.is_force_init =>
                {
                    return Err(partition_error(partition)(format!(
                        "its messages differ from the cluster's, so this node is {WAITING_FOR_PEER}; start \
                         the other nodes, or run `corelog-broker cluster force-init` if they are lost"
                    )));
                }
                _ => break,
            }
        }
        Ok(end)
    }

    async fn classify_batch(
        &self,
        partition: PartitionIncarnation,
        header: &BatchHeader,
    ) -> Verdict {
        let verdict =
            |it: &Batch| if it.matches_header(header) { Verdict::Same } else { Verdict::Different };
        let (Batch { base, end, .. }, checkpointed) =
            (Batch::new(partition, header), self.checkpointed_end(partition));
        if end == checkpointed {
            return Verdict::Same;
        } else if let Some(logged) = self.entry_at(partition, end.offset - 1) {
            return verdict(logged);
        } else if (base + 1..end.offset).contains(&checkpointed.offset) {
            return Verdict::Different;
        }
        match self.peer_evidence.lock().await.committed_batch(partition, base).await {
            Ok(committed) => verdict(&committed),
            Err(why) if end.offset == checkpointed.offset => Verdict::Inconclusive(why),
            Err(why) => Verdict::Unknown(why),
        }
    }

    fn start_offset(&self, partition: PartitionIncarnation) -> u64 {
        self.store.with_progress(partition, |progress| progress.start_offset)
    }

    fn checkpointed_end(&self, partition: PartitionIncarnation) -> LogEnd {
        self.store.with_progress(partition, |progress| progress.applied)
    }

    fn entry_at(&self, partition: PartitionIncarnation, offset: u64) -> Option<&Batch> {
        let entries = self.entries.get(&partition)?;
        let at = entries.partition_point(|it| it.end.offset <= offset);
        entries.get(at).filter(|it| it.base <= offset)
    }
}
