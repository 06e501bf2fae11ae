//! Periodically checks that the journal and the active segments are still at their paths.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use corelog_io::sort::VecMap;
use corelog_io::task::boxed;
use corelog_io::{Clock, Platform};
use corelog_storage::Partition;

use crate::panics::catch_panic_async;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::worker::shard::{DiskBytesOf, Shard, ShardState};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of partitions that are checked per interval. Any others are checked in the
/// following intervals.
const PARTITIONS_PER_CHECK_MAX: usize = 1024;
const PATH_LOOKUPS_PER_DISK_REQUEST: usize = 64;

/// The subject of a file check. Each target has at most one check in flight, so a device that hangs
/// delays only its own checks.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum FileCheckTarget {
    Journal,
    SegmentsOnDevice(Option<u64>),
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> Shard<P, L> {
    /// Detects files that are removed, moved or replaced while they are in use. The future never
    /// completes: run it beside [`Shard::run`], and drop it afterwards.
    pub fn watch_files(&self) -> impl Future<Output = ()> + use<P, L> {
        Rc::clone(&self.state).watch_for_removed_files()
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    async fn watch_for_removed_files(self: Rc<Self>) {
        let mut checks: VecMap<FileCheckTarget, Pin<Box<dyn Future<Output = ()> + '_>>> =
            VecMap::new();
        let mut unchecked = Vec::new();
        loop {
            let mut interval = pin!(self.platform().clock().sleep(CHECK_INTERVAL));
            poll_fn(|cx| {
                checks.retain(|_, check| check.as_mut().poll(cx).is_pending());
                interval.as_mut().poll(cx)
            })
            .await;
            if let Some(journal) = self.journal.get() {
                checks.get_or_insert_with(FileCheckTarget::Journal, || boxed(journal.check_file()));
            }
            if unchecked.is_empty() {
                unchecked = self.partitions.borrow().ids();
            }
            let mut by_device = VecMap::<_, Vec<_>>::new();
            for id in unchecked.drain(unchecked.len().saturating_sub(PARTITIONS_PER_CHECK_MAX)..) {
                if let Some(partition) = self.partitions.borrow().get_if_open(id) {
                    by_device
                        .get_or_insert_with(
                            FileCheckTarget::SegmentsOnDevice(partition.device()),
                            Vec::new,
                        )
                        .push(id);
                }
            }
            for (device, ids) in by_device {
                checks.get_or_insert_with(device, || boxed(self.check_for_removed_files(ids)));
            }
        }
    }

    async fn check_for_removed_files(&self, ids: Vec<PartitionId>) {
        for batch in ids.chunks(PATH_LOOKUPS_PER_DISK_REQUEST) {
            let open = Vec::from_iter(
                batch.iter().filter_map(|id| self.partitions.borrow().get_if_serving(*id)),
            );
            // A partition that panics poisons itself, and must not end the checks of the others.
            let _ = catch_panic_async(Partition::check_files(&open)).await;
        }
    }
}
