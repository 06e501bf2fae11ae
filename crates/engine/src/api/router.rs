//! A per-thread cache of catalog lookups, so that sends and polls are routed without a lock.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corelog_format::{Identifier, Partitioning};
use corelog_shard::PartitionId;

use crate::api::engine_control::EngineControl;
use crate::catalog::{Resolved, RoundRobin, TopicRoute};
use crate::groups::GroupId;

/// The maximum number of entries in each cache. Beyond it, all caches are cleared.
const CACHE_ENTRIES_MAX: usize = 4096;

/// Routes as [`Catalog`](crate::streams::Catalog) does, for one thread, without locking or allocating
/// for a topic that it has seen. It reflects every acknowledged change of the catalog.
pub struct Router {
    control: Arc<EngineControl>,
    catalog_change_count: Arc<AtomicU64>,
    change_count_when_cached: Cell<u64>,
    cache_key_buffer: RefCell<Vec<u8>>,
    route_cache: RefCell<BTreeMap<Vec<u8>, TopicRoute>>,
    resolved_identifier_cache: RefCell<BTreeMap<Vec<u8>, Option<Resolved>>>,
    group_id_cache: RefCell<BTreeMap<Vec<u8>, GroupId>>,
    round_robin: RefCell<RoundRobin>,
}

impl Router {
    pub(crate) fn new(control: Arc<EngineControl>) -> Router {
        let catalog_change_count = Arc::clone(&control.catalog.change_count);
        Router {
            control,
            catalog_change_count,
            change_count_when_cached: Cell::new(0),
            cache_key_buffer: RefCell::default(),
            route_cache: RefCell::default(),
            resolved_identifier_cache: RefCell::default(),
            group_id_cache: RefCell::default(),
            round_robin: RefCell::default(),
        }
    }

    /// See [`Catalog::route`](crate::streams::Catalog::route). After its first 64 `Balanced` batches
    /// for a topic, a router continues the round-robin independently of other routers.
    pub fn route(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        partitioning: &Partitioning<'_>,
    ) -> Option<PartitionId> {
        let key = self.refresh_caches_and_build_key([stream, topic]);
        let mut topics = self.route_cache.borrow_mut();
        let route = match topics.get(&*key) {
            Some(route) => route,
            None => topics
                .entry(key.clone())
                .or_insert(self.control.catalog.model().topic_route(stream, topic)?),
        };
        route.choose_partition(partitioning, &mut self.round_robin.borrow_mut())
    }

    /// Returns the current identities of `stream` and of `topic` in it, or `None` if either does
    /// not exist.
    pub fn resolve(
        &self,
        stream: Identifier<'_>,
        topic: Option<Identifier<'_>>,
    ) -> Option<Resolved> {
        let key = self.refresh_caches_and_build_key([stream].into_iter().chain(topic));
        let mut known = self.resolved_identifier_cache.borrow_mut();
        if let Some(resolved) = known.get(&*key) {
            return *resolved;
        }
        let resolved = self.control.catalog.model().resolve_identity(stream, topic);
        known.insert(key.clone(), resolved);
        resolved
    }

    /// The ids of a consumer group; `None` if it does not exist.
    pub fn group(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        group: Identifier<'_>,
    ) -> Option<GroupId> {
        let key = self.refresh_caches_and_build_key([stream, topic, group]);
        let mut known = self.group_id_cache.borrow_mut();
        if let Some(id) = known.get(&*key) {
            return Some(*id);
        }
        let info = self.control.catalog.model().group_info(stream, topic, group)?;
        Some(*known.entry(key.clone()).or_insert(GroupId::new(info.stream, info.topic, info.id)))
    }

    /// Returns the cache key of `path`. It first clears the caches if the catalog has changed or
    /// they are full.
    fn refresh_caches_and_build_key<'a>(
        &self,
        path: impl IntoIterator<Item = Identifier<'a>>,
    ) -> RefMut<'_, Vec<u8>> {
        let mut topics = self.route_cache.borrow_mut();
        let mut resolved = self.resolved_identifier_cache.borrow_mut();
        let mut groups = self.group_id_cache.borrow_mut();
        let entries = topics.len().max(resolved.len()).max(groups.len());
        let changes = self.catalog_change_count.load(Ordering::Acquire);
        if self.change_count_when_cached.replace(changes) != changes || entries > CACHE_ENTRIES_MAX
        {
            topics.clear();
            resolved.clear();
            groups.clear();
        }
        let mut key = self.cache_key_buffer.borrow_mut();
        key.clear();
        for part in path {
            // Names have 1 to 255 bytes, so a length of 0 marks a numeric id.
            match part {
                Identifier::Numeric(id) => key.extend([0].into_iter().chain(id.to_le_bytes())),
                Identifier::String(name) => {
                    key.push(name.as_str().len() as u8);
                    key.extend(name.as_str().as_bytes());
                }
            }
        }
        key
    }
}
