//! Compares a partition's objects with its manifest: deletes garbage, and finds what is missing.
//!
//! An object is garbage only if retention has passed it or a sound one replaces it, and a write of ours has
//! just succeeded without it: that write has defeated every delayed one that might list it.

use bytes::Bytes;
use corelog_format::gap_file_name;
use corelog_io::Platform;
use corelog_io::task::join_all;

use super::Round;
use crate::batch::Answer;
use crate::tier::salvage::{Listing, identity};
use crate::tier::{DELETES_AT_ONCE, TierError, is_over};

/// Objects that a round deletes.
const ROUND_DELETES: usize = 256;

impl<P: Platform, A: Answer> Round<'_, P, A> {
    async fn sweep(&mut self) -> Result<(), TierError> {
        let (inner, tier, remote) = (self.inner, &self.tiering.tier, &self.tiering.remote);
        let (generation, incarnation) = (self.may_write()?, inner.place.incarnation);
        let listing = Listing::take(&*tier.store, incarnation).await?;
        let known = remote.known.borrow().clone();
        let missing =
            known.segments.iter().filter(|s| !listing.has_log(s) || !listing.has_index(s));
        missing.for_each(|segment| remote.suspect(segment.base));
        for gap in inner.gaps.repaired().iter().filter(|gap| gap.end > known.start) {
            if listing.gaps().all(|(_, stored)| stored != *gap) {
                tier.store
                    .put(&format!("{incarnation}/{}", gap_file_name(gap)), Bytes::new())
                    .await?;
            }
        }
        let passed = listing.gaps().filter(|(_, gap)| gap.end <= known.start);
        let mut garbage: Vec<String> = passed.map(|(key, _)| key.to_owned()).collect();
        self.state.has_strays = false;
        for (key, object, _) in listing.segments().filter(|(_, s, _)| s.generation <= generation) {
            let is_garbage = match known.holding(object.base) {
                Some(listed) if identity(listed) == identity(&object) => continue,
                Some(listed) => {
                    !listed.is_damaged && !remote.suspects.borrow().contains_key(&listed.base)
                }
                None => object.base < known.start || listing.is_given_up(&object),
            };
            self.state.has_strays |= !is_garbage;
            garbage.extend(is_garbage.then(|| key.to_owned()));
        }
        let stored = self.state.stored.as_ref();
        if stored.is_none_or(|stored| stored.inherited.is_some()) {
            garbage.clear();
        }
        if !garbage.is_empty() && !stored.is_some_and(|s| s.is_ours && s.start >= known.start) {
            self.publish().await?;
        }
        (self.state.garbage, self.state.garbage_us) = (garbage, tier.now_us());
        // A trim during the listing is published, and swept, by the next round.
        self.state.is_swept = remote.known.borrow().start == known.start;
        Ok(())
    }

    pub(super) async fn collect_garbage(&mut self) -> Result<(), TierError> {
        let tier = &self.tiering.tier;
        if self.state.garbage.is_empty() && !self.state.is_swept {
            self.sweep().await?;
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
