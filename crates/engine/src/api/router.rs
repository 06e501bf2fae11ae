//! One thread's copy of the catalog entries that it routes by, so that sends and polls take no lock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corelog_format::{Identifier, Partitioning};
use corelog_shard::PartitionId;

use crate::api::control::Control;
use crate::catalog::Route;

/// Topics in one snapshot; it starts over beyond that.
const TOPICS_MAX: usize = 4096;

/// Routes as [`Catalog`](crate::streams::Catalog) does, for one thread, without locking or allocating
/// for a topic that it has seen. It reflects every acknowledged change of the catalog.
pub struct Router {
    control: Arc<Control>,
    changes: Arc<AtomicU64>,
    seen: Cell<u64>,
    key: RefCell<Vec<u8>>,
    topics: RefCell<BTreeMap<Vec<u8>, Route>>,
}

impl Router {
    pub(crate) fn new(control: Arc<Control>) -> Router {
        let changes = Arc::clone(&control.catalog.changes);
        Router {
            control,
            changes,
            seen: Cell::new(0),
            key: RefCell::default(),
            topics: RefCell::default(),
        }
    }

    /// See [`Catalog::route`](crate::streams::Catalog::route).
    pub fn route(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        partitioning: &Partitioning<'_>,
    ) -> Option<PartitionId> {
        let (mut key, mut topics) = (self.key.borrow_mut(), self.topics.borrow_mut());
        let changes = self.changes.load(Ordering::Acquire);
        if self.seen.replace(changes) != changes || topics.len() > TOPICS_MAX {
            topics.clear();
        }
        key.clear();
        for part in [stream, topic] {
            // Names have 1 to 255 bytes, so a length of 0 marks a number.
            match part {
                Identifier::Numeric(id) => key.extend([0].into_iter().chain(id.to_le_bytes())),
                Identifier::String(name) => {
                    key.push(name.as_str().len() as u8);
                    key.extend(name.as_str().as_bytes());
                }
            }
        }
        let route = match topics.get(&*key) {
            Some(route) => route,
            None => topics
                .entry(key.clone())
                .or_insert(self.control.catalog.model().route_of(stream, topic)?),
        };
        route.choose(partitioning)
    }
}
