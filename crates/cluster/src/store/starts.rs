//! The partitions' starts, which are replicated state.
//!
//! Every node serves a partition from the same start, and deletes the segments that are wholly below it.
//! Segment boundaries can differ between nodes. Level 1 does not store the starts.

use std::collections::HashMap;
use std::io;

use corelog::replication::PlannedStart;
use futures_util::future::try_join_all;
use openraft::EntryPayload;

use super::Store;
use super::calls::{Pending, failed, retry};
use super::state::State;
use crate::entry::{Command, Consumer, Level, Life, Starts};
use crate::net::peers::Holding;

impl Store {
    /// The entry for `plans`, without those that an earlier entry has outdated. Every node applies the same
    /// entries before it, so this one check on the leader holds for all of them.
    pub(super) fn check_deletion(
        &self,
        state: &mut State,
        planned_at: u64,
        mut plans: Vec<(Life, PlannedStart)>,
    ) -> Command {
        if state.catalog_end > planned_at {
            return Command::Dropped;
        }
        let mut unapplied: HashMap<Life, Vec<u64>> = HashMap::new();
        for (_, slot) in state.slots.range(state.next_to_apply()..) {
            if let EntryPayload::Normal(Command::Offsets(offsets)) = &slot.entry.payload {
                offsets.iter().for_each(|(life, _, offset)| {
                    unapplied.entry(*life).or_default().extend(offset)
                });
            }
        }
        plans.retain(|(life, plan)| {
            let track = state.track(*life);
            let stored = track.offsets.iter().filter(|(who, _)| self.exists(*life, **who));
            let mut offsets =
                stored.map(|(_, offset)| offset).chain(unapplied.get(life).into_iter().flatten());
            (track.start + 1..=track.applied.offset).contains(&plan.offset)
                && (!plan.spares_unread || offsets.all(|offset| *offset >= plan.offset - 1))
        });
        match (state.level, &plans[..]) {
            (_, []) => Command::Dropped,
            (Level::One, [(life, plan), ..]) => Command::Trim(*life, plan.offset),
            (Level::Two, _) => {
                Command::Starts(plans.iter().map(|(life, plan)| (*life, plan.offset)).collect())
            }
        }
    }

    /// False for a group that was deleted.
    pub(super) fn exists(&self, life: Life, who: Consumer) -> bool {
        !who.is_group || self.catalog.group(life.id().stream, life.id().topic, who.id).is_some()
    }

    /// Serves from these committed starts. The engine deletes below them in the background.
    pub(super) async fn raise_starts(
        &self,
        starts: &[(Life, u64)],
        pending: &mut Pending,
    ) -> io::Result<()> {
        for &(life, start) in starts {
            let Some(log) = self.log(life) else { continue };
            let start = self.with_track(life, |track| {
                track.start = track.start.max(start.min(track.applied.offset));
                track.start
            });
            pending.submit(Some(life), || log.set_start(start)).await;
            pending.limit(self).await?;
        }
        Ok(())
    }

    /// The partitions that have had messages.
    pub(crate) async fn holdings(&self) -> io::Result<Vec<Holding>> {
        let find = async |&life: &Life| {
            let Some(log) = self.log(life) else { return Ok(None) };
            let bounds = match retry(|| log.bounds()).await {
                Err(_) if !self.is_current(life) => return Ok(None),
                bounds => bounds.map_err(failed(life))?,
            };
            let trimmed = self.with_track(life, |track| track.start);
            io::Result::Ok(Some(Holding { life, trimmed, stored: bounds.start..bounds.end }))
        };
        let (mut holdings, mut lives) = (Vec::new(), self.lives());
        lives.retain(|life| self.with_track(*life, |track| track.stored > 0));
        for lives in lives.chunks(256) {
            holdings.extend(try_join_all(lives.iter().map(&find)).await?.into_iter().flatten());
        }
        Ok(holdings)
    }

    /// The starts with which level 2 begins. What this node or one of the `others` has deleted by itself
    /// stays, if another still holds it.
    pub(crate) async fn first_starts(&self, others: &[Holding]) -> io::Result<Starts> {
        let mut all: HashMap<Life, Holding> =
            self.holdings().await?.into_iter().map(|it| (it.life, it)).collect();
        for other in others {
            let Some(own) = all.get_mut(&other.life) else { continue };
            own.trimmed = own.trimmed.max(other.trimmed);
            if other.stored.end >= own.stored.start {
                own.stored.start = own.stored.start.min(other.stored.start);
            }
        }
        let starts = all.into_values().map(|it| (it.life, it.trimmed.max(it.stored.start)));
        Ok(starts.filter(|(_, start)| *start > 0).collect())
    }

    /// Has the engine repair the partitions that begin above their committed start. It does nothing until
    /// the entries that may have trimmed them are applied.
    pub(crate) async fn check_starts(&self) -> io::Result<()> {
        let is_due = |state: &State| {
            state.are_starts_unchecked
                && state.level >= Level::Two
                && state.all_stale_until.is_none()
                && !state.own.is_suspect
        };
        if !is_due(&self.state()) || self.is_receiving() {
            return Ok(());
        }
        let _disk = self.disk.lock().await;
        for Holding { life, trimmed, stored } in self.holdings().await? {
            if stored.start > trimmed {
                self.expect(life, trimmed..stored.start).await?;
            }
        }
        self.state().are_starts_unchecked = false;
        Ok(())
    }
}
