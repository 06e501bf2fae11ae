//! Deletes the objects that a partition's manifest does not list.
//!
//! An object is garbage only if a write of ours has just succeeded without it: that write has defeated
//! every delayed one that might list it.

use std::collections::HashSet;

use corelog_format::FileKind;
use corelog_format::tier::{RemoteSegment, generation_of_key};
use corelog_io::Platform;
use corelog_io::task::join_all;

use super::Round;
use crate::batch::Answer;
use crate::tier::{DELETES_AT_ONCE, TierError, is_over};

/// Objects that a round deletes.
const ROUND_DELETES: usize = 256;

impl<P: Platform, A: Answer> Round<'_, P, A> {
    pub(super) async fn collect_garbage(&mut self) -> Result<(), TierError> {
        let (tier, incarnation) = (&self.tiering.tier, self.inner.place.incarnation);
        if self.state.garbage.is_empty() && !self.state.is_swept {
            let generation = self.may_write()?;
            let mut garbage = tier.store.list(&incarnation.to_string()).await?;
            garbage.retain(|(key, _)| generation_of_key(key).is_some_and(|of| of <= generation));
            let known = self.tiering.remote.known.borrow().clone();
            let keys = |s: &RemoteSegment| {
                [FileKind::Log, FileKind::Index].map(|kind| s.key(incarnation, kind))
            };
            let listed: HashSet<String> = known.segments.iter().flat_map(keys).collect();
            garbage.retain(|(key, _)| !listed.contains(key));
            let is_settled =
                self.state.stored.as_ref().is_some_and(|s| s.is_ours && s.start >= known.start);
            if !garbage.is_empty() && !is_settled {
                self.publish().await?;
            }
            self.state.garbage = garbage.into_iter().map(|(key, _)| key).collect();
            self.state.garbage_us = tier.now_us();
            // A trim during the listing is published, and swept, by the next round.
            self.state.is_swept = self.tiering.remote.known.borrow().start == known.start;
        }
        if !is_over(tier.config.delete_after, self.state.garbage_us, tier.now_us()) {
            return Ok(());
        }
        for _ in 0..ROUND_DELETES / DELETES_AT_ONCE {
            self.may_write()?;
            let kept = self.state.garbage.len().saturating_sub(DELETES_AT_ONCE);
            let deleted =
                join_all(self.state.garbage[kept..].iter().map(|key| tier.store.delete(key))).await;
            tier.count(|stats| stats.deleted_objects += deleted.iter().flatten().count() as u64);
            deleted.into_iter().collect::<Result<(), _>>()?;
            self.state.garbage.truncate(kept);
        }
        Ok(())
    }
}
