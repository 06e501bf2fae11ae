//! Opens the store: reads the checkpoint and the entry log, and makes the partitions match them.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use corelog::Client;
use futures_util::future::try_join_all;
use openraft::EntryPayload;
use tokio::sync::{mpsc, watch};

use super::calls::{failed, retry};
use super::state::{Slot, State};
use super::wal::{Record as Logged, Wal};
use super::{Checkpoint, Inner, Store};
use crate::Record;
use crate::entry::{Command, Life, batch_of};
use crate::sync::random;

/// The node has lost something that it may have promised to keep, so it must not vote again.
pub(super) fn damaged(why: impl Display) -> io::Error {
    io::Error::other(format!(
        "this node's data is damaged ({why}); start it on an empty directory and replace it in the cluster"
    ))
}

impl Store {
    /// `client` is the engine's, and `wal` that of the entry log in `dir`.
    pub(crate) async fn open(
        client: Client,
        wal: Client,
        dir: &Path,
        record: Arc<dyn Record>,
    ) -> io::Result<Store> {
        let (mut state, mut was_flushed) = (State::default(), 0);
        let checkpoint = Checkpoint::load(dir)?;
        let first = checkpoint.as_ref().and_then(Checkpoint::index).map_or(0, |last| last + 1);
        let writer = Wal::replay(wal.clone(), |at, logged| match logged {
            Logged::Own(own) => state.own = own,
            Logged::Truncate(from) => {
                state.slots.split_off(&from);
                was_flushed = from.min(was_flushed);
            }
            Logged::Entry { entry, .. } if entry.log_id.index < first => {}
            Logged::Entry { entry, inline_at, flushed } => {
                was_flushed = flushed;
                state.push(Slot {
                    entry,
                    at: Some(inline_at.unwrap_or(at)),
                    is_inline: inline_at.is_some(),
                });
            }
        });
        let writer = writer.await?;
        let is_member = state.own.cluster.is_some();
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
            saving: tokio::sync::Mutex::new(()),
            jobs,
            flushed: watch::Sender::new(0),
            failure: watch::Sender::new(None),
        }));
        if is_member {
            store.recover(was_flushed).await?;
        } else if store.state().own.id == 0 {
            // Short enough to read and to type.
            let id = 100_000_000_000 + u64::from_le_bytes(random()?) % 900_000_000_000;
            store.save_own(|own| own.id = id).await?;
        }
        let writing = store.clone();
        tokio::spawn(async move { writing.check(writing.write_all(to_write).await) });
        Ok(store)
    }

    /// The entries below `was_flushed` are known to have been durable, with their batches.
    async fn recover(&self, was_flushed: u64) -> io::Result<()> {
        self.check_catalog().await?;
        self.check_record().await?;
        self.measure().await?;
        let is_staging = self.is_staging();
        let missing = self.first_missing()?;
        if let Some(index) = missing {
            // A snapshot removes batches only of entries that it covers or contradicts. But a vote must not
            // go back to an older membership.
            let is_membership =
                |slot: &Slot| matches!(slot.entry.payload, EntryPayload::Membership(_));
            let has_membership =
                self.state().slots.range(index..).any(|(_, slot)| is_membership(slot));
            if index < was_flushed && (!is_staging || has_membership) {
                return Err(damaged(format!("the batch of entry {index} is missing")));
            }
        }
        let next = missing.or_else(|| self.state().last().map(|last| last.index + 1)).unwrap_or(0);
        self.flushed.send_replace(u64::MAX);
        self.truncate(next).await?;
        let mut state = self.state();
        let State { slots, tracks, all_stale_until, .. } = &mut *state;
        *all_stale_until = Some(next);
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
        self.set_record(version, bytes).await
    }

    /// Learns where each partition ends, and shows what is known to be committed.
    async fn measure(&self) -> io::Result<()> {
        let staged = self.state().own.staged.clone();
        for (life, end) in staged {
            let mut state = self.state();
            let track = state.track(life);
            track.committed = track.committed.max(end);
        }
        let measure = async |&(id, incarnation): &(_, u64)| {
            let life = Life::new(id, incarnation);
            let committed = self.state().track(life).committed;
            let bounds =
                retry(|| self.client.log(id).set_visible(committed)).await.map_err(failed(life))?;
            if bounds.end < committed {
                return Err(damaged(format!(
                    "{id} ends at offset {} instead of {committed}",
                    bounds.end
                )));
            }
            let mut state = self.state();
            let track = state.track(life);
            // The engine may have stayed open since the run before, and then remembers more.
            (track.stored, track.committed) = (bounds.end, committed.max(bounds.visible));
            Ok(())
        };
        for some in self.catalog.incarnations().chunks(256) {
            // Appends of the run before may still be queued, and openraft counts every entry as flushed.
            let lives: Vec<_> =
                some.iter().map(|(id, incarnation)| Life::new(*id, *incarnation)).collect();
            self.flush(&lives).await?;
            try_join_all(some.iter().map(&measure)).await?;
        }
        Ok(())
    }

    /// The first entry whose batch should be in its partition, and is not.
    fn first_missing(&self) -> io::Result<Option<u64>> {
        let state = self.state();
        for (expected, (index, slot)) in (state.next_to_apply()..).zip(&state.slots) {
            if *index != expected {
                return Err(damaged(format!("the entry log lacks entry {expected}")));
            }
            if let Some(batch) = batch_of(&slot.entry).filter(|it| !slot.is_inline && !it.is_hollow)
                && self.is_current(batch.life)
                && state.tracks[&batch.life].stored < batch.end.offset
            {
                return Ok(Some(*index));
            }
        }
        Ok(None)
    }
}
