//! Collects the storage usage of many partitions of a shard into one response.

use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform, sort};
use corelog_storage::LogSize;

use crate::error::{ControlError, Unavailable};
use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::transport::control_types::Scope;
use crate::transport::records::Lend;
use crate::transport::reply::ReplySender;
use crate::worker::deferred_open::LogContents;
use crate::worker::shard::{DiskBytesOf, ShardState};

/// The number of partitions to process before yielding to other tasks.
const PARTITIONS_PER_YIELD: usize = 64;

/// How many times a `CachedStorageUsage` request sleeps while a background task determines the
/// sizes of sealed segments. After that, it responds with the sizes that are known so far.
const SEGMENT_SIZE_WAIT_ATTEMPTS_MAX: usize = 50;
const SEGMENT_SIZE_WAIT_INTERVAL: Duration = Duration::from_millis(5);

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    /// Responds with the storage usage of the open partitions in `scope`, sorted by id.
    pub(crate) fn serve_usage(
        self: &Rc<Self>,
        scope: Scope,
        reply: ReplySender<Vec<(PartitionId, LogSize)>, ControlError>,
    ) {
        let unopened = self.unopened_partitions.ids_in_scope(scope, LogContents::Unknown);
        if unopened.is_empty() {
            return self.serve_usage_without_opening(scope, reply);
        }
        let state = Rc::clone(self);
        self.spawn(async move {
            state.wait_until_opened(&unopened).await;
            match state.is_shutting_down() {
                true => reply.send(Err(Unavailable::Closed.into())),
                false => state.serve_usage_without_opening(scope, reply),
            }
        });
    }

    fn serve_usage_without_opening(
        self: &Rc<Self>,
        scope: Scope,
        reply: ReplySender<Vec<(PartitionId, LogSize)>, ControlError>,
    ) {
        let state = Rc::clone(self);
        let partitions = self.partitions.borrow();
        let mut empty_deferred = self.unopened_partitions.ids_in_scope(scope, LogContents::Empty);
        empty_deferred.retain(|id| partitions.get_if_open(*id).is_none());
        let selected: Vec<_> = match scope {
            Scope::Partition(id) => {
                partitions.get_if_serving(id).map(|open| (id, open)).into_iter().collect()
            }
            _ => {
                let open =
                    partitions.open_partitions().into_iter().filter(|(id, _)| scope.holds(*id));
                open.map(|(id, open)| (id, open.clone())).collect()
            }
        };
        drop(partitions);
        self.spawn(async move {
            let mut all = Vec::with_capacity(selected.len());
            for (number, (id, partition)) in selected.into_iter().enumerate() {
                match catch_panic_async(partition.figures()).await {
                    Ok(usage) => all.push((id, usage)),
                    Err(message) => drop(state.fail_partition(id, message)),
                }
                if number % PARTITIONS_PER_YIELD == PARTITIONS_PER_YIELD - 1 {
                    state.yield_now().await;
                }
            }
            all.extend(empty_deferred.into_iter().map(empty_usage));
            sort::by_key(&mut all, |(id, _)| *id);
            reply.send(Ok(all));
        });
    }

    /// Responds with the storage usage of all partitions that are open or known to be empty. The
    /// wait for unknown segment sizes is bounded, so a slow disk delays the response only briefly.
    pub(crate) fn serve_cached_usage(
        self: &Rc<Self>,
        reply: ReplySender<Vec<(PartitionId, LogSize)>, ControlError>,
    ) {
        let state = Rc::clone(self);
        self.spawn(async move {
            let mut all = state.collect_cached_usage().await;
            let unmeasured = all.iter().filter(|(_, usage)| usage.unmeasured_segments > 0);
            let unmeasured: Vec<_> = unmeasured.map(|(id, _)| *id).collect();
            if !unmeasured.is_empty() && !state.is_measuring_segment_sizes.replace(true) {
                state.spawn(Rc::clone(&state).measure_segment_sizes(unmeasured));
                for _ in (0..SEGMENT_SIZE_WAIT_ATTEMPTS_MAX)
                    .take_while(|_| state.is_measuring_segment_sizes.get())
                {
                    state.platform().clock().sleep(SEGMENT_SIZE_WAIT_INTERVAL).await;
                }
                all = state.collect_cached_usage().await;
            }
            reply.send(Ok(all));
        });
    }

    async fn collect_cached_usage(&self) -> Vec<(PartitionId, LogSize)> {
        let mut ids = self.partitions.borrow().ids();
        let empty_deferred = self.unopened_partitions.ids_in_scope(Scope::All, LogContents::Empty);
        ids.extend(&empty_deferred);
        sort::ascending(&mut ids);
        ids.dedup();
        let mut all = Vec::with_capacity(ids.len());
        for chunk in ids.chunks(PARTITIONS_PER_YIELD) {
            all.extend(chunk.iter().filter_map(
                |&id| match self.partitions.borrow().get_if_open(id) {
                    Some(partition) => Some((id, partition.known_figures())),
                    None => empty_deferred.binary_search(&id).is_ok().then(|| empty_usage(id)),
                },
            ));
            self.yield_now().await;
        }
        all
    }

    /// Measures the storage usage of the sealed segments of these partitions, one partition at a
    /// time.
    async fn measure_segment_sizes(self: Rc<Self>, ids: Vec<PartitionId>) {
        for id in ids.into_iter().take_while(|_| !self.is_shutting_down()) {
            let Some(partition) = self.partitions.borrow().get_if_serving(id) else { continue };
            if let Err(message) = catch_panic_async(partition.figures()).await {
                drop(self.fail_partition(id, message));
            }
        }
        self.is_measuring_segment_sizes.set(false);
    }
}

/// The usage of a partition that has never been used.
fn empty_usage(id: PartitionId) -> (PartitionId, LogSize) {
    let mut usage = LogSize::default();
    usage.segments = 1;
    (id, usage)
}
