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

use super::calls::failed;
use super::copies::Fetched;
use super::discard::Discard;
use super::witnesses::{Unanswered, WAITING, Witnesses};
use super::{Store, mark_lost};
use crate::entry::{Batch, End, Life, batch_of};

const READ_BYTES: usize = 1 << 20;

/// How a stored batch compares with the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Same,
    Different,
    /// Only the checkpoint contradicts it. That is not conclusive: the timestamp of a partition that has
    /// had no send since the cluster was initialised may be that of a recovery.
    Doubtful(Unanswered),
    Unknown(Unanswered),
}

/// The evidence of one startup.
pub(super) struct Proof<'s> {
    store: &'s Store,
    /// The batches that the entries name above each committed end, in order.
    entries: HashMap<Life, Vec<Batch>>,
    witnesses: Mutex<Witnesses<'s>>,
    /// The operator has given up the peers, so the node does not wait for them.
    is_forced: bool,
}

impl<'s> Proof<'s> {
    pub(super) fn new(store: &'s Store, is_forced: bool) -> Self {
        let witnesses = Witnesses::new(store).into();
        let (state, mut entries) = (store.state(), HashMap::<_, Vec<_>>::new());
        for batch in state.slots.values().filter_map(|slot| batch_of(&slot.entry)) {
            if batch.base >= state.tracks[&batch.life].committed {
                entries.entry(batch.life).or_default().push(batch.clone());
            }
        }
        Proof { store, entries, witnesses, is_forced }
    }

    /// Sets aside the tail that fails the proof. The partition has these `bounds`.
    ///
    /// # Errors
    /// Besides storage errors: the log differs, and only a peer that is unavailable can tell from where.
    pub(super) async fn check(&self, life: Life, bounds: LogBounds) -> io::Result<()> {
        let store = self.store;
        // An earlier run has proven what is visible or evicted.
        let proven = bounds.visible.max(bounds.local_start);
        let (stale_from, mut end) = (store.stale_from(life).await?, bounds.end);
        if let Some(fork) = stale_from {
            end = self.first_unproven(life, fork.max(proven)..end).await?;
        }
        let last = End { offset: end, timestamp: bounds.last_timestamp };
        let named = self.entry_at(life, end.wrapping_sub(1)).map(|it| it.end);
        if named.unwrap_or(self.checkpointed(life)) != last {
            end = self.first_different(life, proven.max(self.start(life))..end).await?;
        }
        if stale_from.is_some() || end < bounds.end {
            // Entries whose batches this directory lacks may have been acknowledged.
            mark_lost(&store.dir, life.incarnation())?;
        }
        if end < bounds.end {
            if stale_from.is_none_or(|fork| end < fork) {
                store.begin_fork(life, end).await?;
            }
            store.with_track(life, |track| track.stored = bounds.end);
            store.cut(life, end, Discard::Stale).await?;
        }
        Ok(())
    }

    /// The offset of the first batch in `offsets` that has no proof, or else their end.
    ///
    /// A sole member has the only copy, so it keeps such batches unless a later one is contradicted.
    /// Deleted batches have no witness, so they stay only if a later one is proven. They are never served, but
    /// repairs and uploads compare them.
    async fn first_unproven(&self, life: Life, offsets: Range<u64>) -> io::Result<u64> {
        let is_sole = self.store.peers.ids().is_empty();
        let (mut next, mut first) = (offsets.start, None);
        while next < offsets.end {
            let batches = match self.store.read_local(life, next, READ_BYTES).await? {
                Fetched::Batches(batches) => batches,
                // A later batch may be the last sound copy.
                Fetched::Missing(resume) | Fetched::Deleted(resume) => {
                    first.get_or_insert(next);
                    next = resume.max(next + 1);
                    continue;
                }
            };
            for (header, _) in batches {
                let unproven = *first.get_or_insert(header.base_offset);
                next = Batch::new(life, &header).end.offset;
                if next <= self.start(life) {
                    continue;
                }
                match self.judge(life, &header).await {
                    Verdict::Same => first = None,
                    Verdict::Unknown(_) if is_sole => {}
                    _ => return Ok(unproven),
                }
            }
        }
        Ok(first.filter(|_| !is_sole).unwrap_or(offsets.end))
    }

    /// The offset from which the last batches in `offsets` differ from the log, or else their end.
    async fn first_different(&self, life: Life, offsets: Range<u64>) -> io::Result<u64> {
        let store = self.store;
        // On such a node the entry may be the wrong one, and the leader's batches decide.
        let are_entries_sound = !store.is_suspect() && !store.is_staging();
        let last = self.entries.get(&life).and_then(|it| it.last()).filter(|_| are_entries_sound);
        let named = last.map_or(store.with_track(life, |it| it.committed), |it| it.end.offset);
        let mut end = offsets.end;
        // An unreadable batch is left to repair.
        while end.min(named) > offsets.start
            && let Ok(Fetched::Batches(found)) = store.read_local(life, end.min(named) - 1, 1).await
        {
            let header = &found[0].0;
            match self.judge(life, header).await {
                Verdict::Different => end = header.base_offset,
                // The directory has missed no fork below here, and nothing contradicts it.
                Verdict::Unknown(_) if end == offsets.end => break,
                Verdict::Doubtful(Unanswered::ForNow) | Verdict::Unknown(Unanswered::ForNow)
                    if !self.is_forced =>
                {
                    return Err(failed(life)(format!(
                        "its messages differ from the cluster's, so this node is {WAITING}; start \
                         the other nodes, or run `corelog-broker cluster force-init` if they are lost"
                    )));
                }
                _ => break,
            }
        }
        Ok(end)
    }

    async fn judge(&self, life: Life, header: &BatchHeader) -> Verdict {
        let verdict = |it: &Batch| if it.is(header) { Verdict::Same } else { Verdict::Different };
        let (Batch { base, end, .. }, checkpointed) =
            (Batch::new(life, header), self.checkpointed(life));
        if end == checkpointed {
            return Verdict::Same;
        } else if let Some(named) = self.entry_at(life, end.offset - 1) {
            return verdict(named);
        } else if (base + 1..end.offset).contains(&checkpointed.offset) {
            return Verdict::Different;
        }
        match self.witnesses.lock().await.committed(life, base).await {
            Ok(committed) => verdict(&committed),
            Err(why) if end.offset == checkpointed.offset => Verdict::Doubtful(why),
            Err(why) => Verdict::Unknown(why),
        }
    }

    fn start(&self, life: Life) -> u64 {
        self.store.with_track(life, |track| track.start)
    }

    fn checkpointed(&self, life: Life) -> End {
        self.store.with_track(life, |track| track.applied)
    }

    fn entry_at(&self, life: Life, offset: u64) -> Option<&Batch> {
        let entries = self.entries.get(&life)?;
        let at = entries.partition_point(|it| it.end.offset <= offset);
        entries.get(at).filter(|it| it.base <= offset)
    }
}
