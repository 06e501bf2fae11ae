//! Reads the bucket's manifest, at a start and after a write with an unknown result.

use corelog_format::tier::{CATALOG_KEY, ObjectError, RemoteManifest, manifest_key};
use corelog_io::Platform;
use corelog_io::store::found;

use super::{Round, Stored, checksum_of};
use crate::batch::Answer;
use crate::canary::{self, Canary};
use crate::notice::Notice;
use crate::partition::SealedSegment;
use crate::partition::tiering::Tiering;
use crate::tier::TierError;
use crate::tier::merge::{LocalLog, LocalSegment, merge};

impl<P: Platform, A: Answer> Round<'_, P, A> {
    /// Reads the manifest and adopts the segments that continue the log.
    pub(super) async fn reconcile(&mut self) -> Result<(), TierError> {
        let (inner, Tiering { tier, remote, .. }) = (self.inner, self.tiering);
        let (incarnation, key) = (inner.place.incarnation, manifest_key(inner.place.incarnation));
        let (bytes, version) = found(tier.store.get(&key).await)?.unzip();
        let (stored, is_lost) = match bytes.map(|bytes| RemoteManifest::decode(&bytes, incarnation))
        {
            Some(Ok(stored)) => (stored, false),
            Some(Err(why @ ObjectError::Newer(_))) => return Err(TierError::Object { key, why }),
            _ => (RemoteManifest::default(), true),
        };
        let is_superseded = self.generation.is_some_and(|ours| stored.generation > ours);
        if is_superseded && !canary::is(Canary::IgnoredGeneration) {
            return Err(tier.ownership.fence());
        }
        if is_lost {
            // What was uploaded meanwhile may be gone with it.
            self.state.pending.clear();
        }
        // An absent or unmounted bucket must not pass for one without this partition.
        if version.is_none() && found(tier.store.get_range(CATALOG_KEY, 0..1).await)?.is_none() {
            return Err(TierError::NoCatalog);
        }
        // Nothing is evicted or trimmed while the marker is held.
        let marker = inner.marks.take().await.ok_or(TierError::Closed)?;
        let sealed = self.local_segments().await;
        let (start, first) = (remote.known.borrow().start, inner.view.segments.borrow().first());
        let merged = match self.generation {
            Some(_) => {
                let local =
                    LocalLog { sealed: &sealed, active: inner.view.segments.borrow().active() };
                let merged = merge(&stored, &remote.known.borrow(), &local);
                merged.map_err(|offset| TierError::Diverged { offset })?
            }
            None => stored.from(start).iter().copied().take_while(|s| s.end <= first).collect(),
        };
        let end = merged.last().map_or(start.max(stored.start), |last| last.end);
        if end < remote.local_start.get() || (self.generation.is_none() && merged.is_empty()) {
            return Err(TierError::ManifestLost { key });
        }
        if is_lost && (version.is_some() || !remote.known.borrow().segments.is_empty()) {
            inner.shared.tell(&Notice::RemoteManifestReplaced);
        }
        let is_outdated = is_lost || merged != stored.segments;
        self.state.pending.retain(|pending| pending.base >= end);
        if self.state.pending.first().is_some_and(|first| first.base != end) {
            self.state.pending.clear();
        }
        self.adopt(merged, stored.last_timestamp);
        drop(marker);
        if stored.start > start {
            // The local manifest has lost a trim with a damaged slot.
            let _ = self.partition.trim(stored.start).await;
        }
        self.state.is_swept = false;
        self.state.stored = self.generation.map(|_| Stored {
            version,
            sequence: stored.sequence,
            start: stored.start,
            offsets_checksum: checksum_of(&stored.offsets),
            is_outdated,
            ..Stored::default()
        });
        remote.known.borrow_mut().offsets =
            if inner.consumers.unread().is_some() { stored.offsets } else { Vec::new() };
        Ok(())
    }

    async fn local_segments(&self) -> Vec<LocalSegment> {
        let (view, mut sealed) = (&self.inner.view, self.partition.local_segments().await);
        // A segment may have been sealed meanwhile.
        while sealed.last().is_some_and(|last| last.end_offset < view.segments.borrow().active()) {
            sealed = self.partition.local_segments().await;
        }
        let segments = view.segments.borrow();
        let describe = |sealed: &SealedSegment| {
            let facts = segments.facts(sealed.first_offset);
            let ours = facts.filter(|_| sealed.first_offset >= view.foreign.end());
            LocalSegment {
                base: sealed.first_offset,
                end: sealed.end_offset,
                bytes: sealed.bytes,
                last_timestamp: ours.map(|facts| facts.last_timestamp),
            }
        };
        sealed
            .iter()
            .filter(|sealed| sealed.first_offset >= segments.first())
            .map(describe)
            .collect()
    }
}
