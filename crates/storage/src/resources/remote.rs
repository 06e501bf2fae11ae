//! Connects a shard's shared resources to the object store.

use std::cell::Ref;
use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_io::store::ObjectStore;

use super::Shared;
use crate::tier::{Ownership, Tier, TierConfig, TierStats};

impl<P: Platform> Shared<P> {
    /// Lets the partitions upload to `store` while `ownership` allows it, and read from it. Call it
    /// once, before opening any partition, and not for replicas.
    pub fn use_tier(
        &self,
        store: Arc<dyn ObjectStore>,
        ownership: Arc<Ownership>,
        config: TierConfig,
    ) {
        self.use_ownership(Arc::clone(&ownership));
        self.inner
            .tier
            .get_or_init(|| Tier::start(self.platform().clone(), store, ownership, config));
    }

    /// Applies the restrictions of `ownership`, even without a store. Call it before opening any partition.
    pub fn use_ownership(&self, ownership: Arc<Ownership>) {
        self.inner.bucket_ownership.replace(ownership);
    }

    pub(crate) fn bucket_ownership(&self) -> Ref<'_, Arc<Ownership>> {
        self.inner.bucket_ownership.borrow()
    }

    /// The shard's tiering statistics, or `None` without an object store.
    pub fn tier_stats(&self) -> Option<TierStats> {
        self.tier().map(|tier| tier.stats())
    }

    pub(crate) fn tier(&self) -> Option<&Rc<Tier<P>>> {
        self.inner.tier.get()
    }
}
