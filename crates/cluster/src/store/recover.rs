//! Opens the store: reads the checkpoint and the entry log, and makes the partitions match them.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use corelog::error::storage::OpenError;
use corelog::error::{ControlError, FailureReason, Unavailable};
use corelog::{Client, Quarantine};
use futures_util::future::try_join_all;
use openraft::EntryPayload;
use tokio::sync::{mpsc, watch};

use super::calls::{failed, retry};
use super::identity::Identity;
use super::proof::Proof;
use super::replay::Replay;
use super::state::{Slot, State};
use super::wal::{Found, Wal};
use super::{Checkpoint, Inner, Store, shortened, wal_files};
use crate::entry::{Command, Life, batch_of};
use crate::net::peers::Peers;
use crate::sync::random;
use crate::{Record, canary, events};

/// The node cannot repair itself.
fn damaged(why: impl Display) -> io::Error {
    io::Error::other(format!(
        "this node's data is damaged ({why}); start it on an empty directory and replace it in the cluster"
    ))
}

/// The engine's advice for a missing directory is that for a single node.
fn not_opened(life: Life, error: ControlError) -> io::Error {
    if let ControlError::Unavailable(Unavailable::PartitionFailed(failure)) = &error
        && let FailureReason::Open(cause) = &failure.reason
        && matches!(**cause, OpenError::Missing { .. })
    {
        let why = "its directory is missing; mount it and restart. If its volume is lost, remove the \
                   link to it and restart, which copies the messages from the peers; a node without peers \
                   accepts the loss with `corelog-broker losses`";
        return failed(life)(why);
    }
    failed(life)(error)
}

impl Store {
    /// `client` is the engine's, and `wal` that of the entry log in `dir`. A node that `is_forced` to
    /// leave its cluster waits for no peer.
    pub(crate) async fn open(
        client: Client,
        wal: Client,
        dir: &Path,
        record: Arc<dyn Record>,
        peers: Peers,
        is_forced: bool,
    ) -> io::Result<Store> {
        let (checkpoint, mut loss) = match Checkpoint::load(dir) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                (None, Some("the checkpoint is corrupt"))
            }
            loaded => (loaded?, None),
        };
        let mut replay =
            Replay::new(checkpoint.as_ref().and_then(Checkpoint::index).map_or(0, |last| last + 1));
        let writer = Wal::replay(wal.clone(), |found| replay.take(found)).await?;
        if wal_files::has_lost_tail(dir, writer.next, replay.next_index())? {
            replay.take(Found::Hole(writer.next));
        }
        let identity = Identity::load(dir);
        loss = loss.or(replay.finish(identity).map_err(damaged)?);
        let Replay { mut state, was_flushed, has_hole, .. } = replay;
        let is_member = state.own.cluster.is_some();
        // Without its other fields it is stored again, which repairs a damaged copy.
        let identity = Identity {
            sequence: identity.map_or(0, |it| it.sequence),
            checkpointed: checkpoint.as_ref().and_then(Checkpoint::index).filter(|_| is_member),
            ..Identity::default()
        };
        // Without a cluster, it is of an initialisation that was interrupted.
        if let Some(checkpoint) = checkpoint.filter(|_| is_member) {
            checkpoint.restore(&mut state);
            state.purged = checkpoint.meta.last_log_id;
            state.checkpoint = Some(Arc::new(checkpoint));
        }
        let (jobs, to_write) = mpsc::unbounded_channel();
        let store = Store(Arc::new(Inner {
            catalog: client.catalog(),
            client,
            record,
            dir: dir.to_owned(),
            state: Mutex::new(state),
            disk: writer.into(),
            wal,
            quarantine: Arc::new(Quarantine::new(dir.parent().unwrap_or(dir)).into()),
            saving: tokio::sync::Mutex::new(()),
            identity: identity.into(),
            peers,
            jobs,
            flushed: watch::Sender::new(0),
            failure: watch::Sender::new(None),
        }));
        let loss =
            loss.or(store.is_behind_catalog().then_some("the entry log is older than the catalog"));
        let loss = loss.filter(|_| is_member && !canary::is("trusted-damage"));
        // Short enough to read and to type.
        let new_id = 100_000_000_000 + u64::from_le_bytes(random()?) % 900_000_000_000;
        let is_rewritten = has_hole || loss.is_some();
        if is_rewritten && !store.is_suspect() {
            wal_files::keep_damaged(dir)?;
        }
        // The mark is durable before anything is truncated.
        store
            .save_own(|own| {
                own.id = if own.id == 0 { new_id } else { own.id };
                own.is_suspect |= loss.is_some();
            })
            .await?;
        wal_files::clear_quarantine(dir)?;
        if store.is_suspect() {
            events::node_suspect(loss.unwrap_or("it was marked before this start"));
        }
        if is_member {
            store.recover(was_flushed, is_forced).await?;
        }
        if is_rewritten {
            store.rewrite_wal().await?;
            events::state_repaired("the entry log");
        }
        let writing = store.clone();
        tokio::spawn(async move { writing.check(writing.write_all(to_write).await) });
        Ok(store)
    }

    /// The entries below `was_flushed` are known to have been durable, with their batches.
    async fn recover(&self, was_flushed: u64, is_forced: bool) -> io::Result<()> {
        self.check_catalog().await?;
        self.check_record().await?;
        self.load_forks()?;
        let shortened = self.measure(is_forced).await?;
        let contradicted = if self.is_suspect() { self.first_contradicted().await? } else { None };
        let next = contradicted.unwrap_or(self.state().next_index());
        let next = self.keep_damaged_entries(next, was_flushed, shortened).await?;
        shortened::clear(&self.dir)?;
        self.flushed.send_replace(u64::MAX);
        self.truncate(next).await?;
        let mut state = self.state();
        let State { slots, tracks, all_stale_until, .. } = &mut *state;
        *all_stale_until = Some(next);
        for (life, track) in tracks.iter().filter(|(life, _)| self.is_current(**life)) {
            let allowed = track.committed..=track.tail.offset.max(track.committed);
            assert!(allowed.contains(&track.stored), "{} does not match the entry log", life.id());
        }
        for (index, slot) in slots.iter() {
            if let Some(batch) = batch_of(&slot.entry).filter(|it| slot.is_inline || it.is_hollow) {
                tracks.entry(batch.life).or_default().unplaced.push_back(*index);
            }
        }
        Ok(())
    }

    async fn check_catalog(&self) -> io::Result<()> {
        if self.catalog.applied().is_some() {
            // It waits for a change that the run before has left in flight.
            retry(|| self.catalog.apply(0, Vec::new())).await.map_err(io::Error::other)?;
        }
        let needed = self.state().checkpoint.as_ref().and_then(|checkpoint| checkpoint.catalog.0);
        match self.catalog.applied() < needed {
            true => Err(damaged("the catalog is older than the checkpoint")),
            false => Ok(()),
        }
    }

    /// Finds the entry that the embedder's record is from. If none has it, it was lost or changed outside
    /// the cluster, and is put back.
    async fn check_record(&self) -> io::Result<()> {
        let current = self.record.current();
        let is_source = |slot: &Slot| match &slot.entry.payload {
            EntryPayload::Normal(Command::Record(_, bytes)) => *bytes == current,
            _ => false,
        };
        let (version, bytes) = {
            let mut state = self.state();
            if state.checkpoint.is_none() || state.record.1 == current {
                return Ok(());
            } else if let Some((&index, _)) = state.slots.iter().find(|(_, it)| is_source(it)) {
                state.record_ahead = index;
                return Ok(());
            }
            state.record.clone()
        };
        self.set_record(version, bytes).await?;
        events::state_repaired("the users");
        Ok(())
    }

    /// An entry is applied only after it is flushed, so the catalog cannot be ahead after a crash.
    fn is_behind_catalog(&self) -> bool {
        let (applied, is_staging, state) =
            (self.catalog.applied(), self.is_staging(), self.state());
        let imported = state.checkpoint.as_ref().and_then(|checkpoint| checkpoint.catalog.0);
        !is_staging && applied > imported && applied >= Some(state.next_index())
    }

    /// Proves each partition's history, learns where it ends, and shows what is known to be committed.
    /// Returns those that have lost committed batches.
    async fn measure(&self, is_forced: bool) -> io::Result<HashSet<Life>> {
        let staged = self.state().own.staged.clone();
        for (life, end) in staged {
            let mut state = self.state();
            let track = state.track(life);
            track.committed = track.committed.max(end);
        }
        let proof = Proof::new(self, is_forced);
        let measure = async |&life: &Life| {
            let (start, committed) = self.with_track(life, |track| (track.start, track.committed));
            let log = self.client.log(life.id());
            proof.check(life, retry(|| log.bounds()).await.map_err(failed(life))?).await?;
            let bounds = retry(|| log.set_visible(committed)).await.map_err(failed(life))?;
            // The engine may have stayed open since the run before, and then remembers more.
            self.with_track(life, |it| {
                (it.stored, it.committed) = (bounds.end, committed.max(bounds.visible))
            });
            let is_shortened =
                shortened::record(&self.dir, life, bounds.end, committed).map_err(failed(life))?;
            self.salvage(life, committed).await?;
            retry(|| log.set_start(start)).await.map_err(failed(life))?;
            io::Result::Ok(is_shortened.then_some(life))
        };
        let open = async |&life: &Life| {
            retry(|| self.client.log(life.id()).bounds()).await.map_err(|it| not_opened(life, it))
        };
        let mut shortened = HashSet::new();
        for lives in self.lives().chunks(256) {
            try_join_all(lives.iter().map(&open)).await?;
            // Appends of the run before may still be queued, and openraft counts every entry as flushed.
            self.flush(lives).await?;
            shortened.extend(try_join_all(lives.iter().map(&measure)).await?.into_iter().flatten());
        }
        Ok(shortened)
    }

    /// Looks at the entries below `next` whose batches should be in their partitions, and are not. Those that
    /// damage explains stay, and their batches are repaired. Returns the first that was never durable.
    async fn keep_damaged_entries(
        &self,
        mut next: u64,
        was_flushed: u64,
        shortened: HashSet<Life>,
    ) -> io::Result<u64> {
        let (is_staging, quarantine) = (self.is_staging(), self.quarantine.lock().await);
        let mut ends: HashMap<Life, u64> = shortened.into_iter().map(|life| (life, 0)).collect();
        {
            let state = self.state();
            for (&index, slot) in state.slots.range(..next).filter(|(_, slot)| !slot.is_inline) {
                let Some(batch) =
                    batch_of(&slot.entry).filter(|it| !it.is_hollow && self.is_current(it.life))
                else {
                    continue;
                };
                let (life, stored) = (batch.life, state.tracks[&batch.life].stored);
                if stored >= batch.end.offset {
                    continue;
                }
                // A snapshot removes batches only of entries that it covers or contradicts. But a vote must
                // not go back to an older membership.
                let is_membership =
                    |slot: &Slot| matches!(slot.entry.payload, EntryPayload::Membership(_));
                let is_needed =
                    || !is_staging || state.slots.range(index..).any(|(_, it)| is_membership(it));
                let uncommitted = state.tracks[&life].committed..=stored;
                if ends.contains_key(&life)
                    || (index < was_flushed && is_needed())
                    || quarantine.altered(life.id())?.iter().any(|end| uncommitted.contains(end))
                {
                    ends.insert(life, batch.end.offset);
                } else {
                    next = index;
                    break;
                }
            }
        }
        drop(quarantine);
        for (life, end) in ends {
            self.salvage(life, end).await?;
            // The lost batches may return with their volume, followed by some that no entry names.
            let named = self.with_track(life, |it| it.tail.offset.max(it.committed));
            self.begin_fork(life, named).await?;
            self.finish_fork(life).await?;
        }
        Ok(next)
    }
}
