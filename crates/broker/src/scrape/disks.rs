//! The size and the free space of each file system that holds the broker's data.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;

use corelog::internal::format::names;
use corelog::internal::volumes::{Volume, Volumes};

use super::metric_families::{MetricDescriptor, MetricFamilies};
use crate::sync::lock;

const FREE_BYTES: MetricDescriptor = (
    "corelog_broker_disk_free_bytes",
    "Bytes that are available without privileges on the file system that holds the path.",
);
const TOTAL_BYTES: MetricDescriptor =
    ("corelog_broker_disk_total_bytes", "Size in bytes of the file system that holds the path.");

/// The limit on the threads that a hung file system can block.
const MEASUREMENTS_IN_FLIGHT_MAX: usize = 8;

/// Measures the file systems of a data directory. That of the journals is left out, because
/// journals do not grow.
pub(super) struct Disks(Arc<Mutex<Volumes>>);

impl Disks {
    pub(super) fn of_data_dir(data: &Path) -> Disks {
        let data = &std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let cluster = data.join(names::CLUSTER_DIR);
        let with_partitions = vec![data.to_owned(), cluster.join(names::ENTRY_LOG_DIR)];
        Disks(Arc::new(Mutex::new(Volumes::new(with_partitions, vec![data.to_owned(), cluster]))))
    }

    /// Starts a measurement on another thread, so that a hung file system cannot block a scrape.
    /// The receiver gets an error if no thread is available.
    pub(super) fn measure(&self) -> oneshot::AsyncReceiver<Vec<Volume>> {
        let (sender, receiver) = oneshot::async_channel();
        if Arc::strong_count(&self.0) <= MEASUREMENTS_IN_FLIGHT_MAX {
            let volumes = Arc::clone(&self.0);
            let measure = move || drop(sender.send(lock(&volumes).measure()));
            let _ = thread::Builder::new().name("broker-disks".to_owned()).spawn(measure);
        }
        receiver
    }
}

pub(super) fn set_disk_metrics(families: &MetricFamilies, volumes: &[Volume]) {
    for Volume { path, free_bytes, total_bytes } in volumes {
        let path = path.to_string_lossy();
        families.set(FREE_BYTES, &[("path", &path)], *free_bytes);
        families.set(TOTAL_BYTES, &[("path", &path)], *total_bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;

    #[test]
    fn a_hung_measurement_blocks_no_caller_and_a_bounded_number_of_threads() {
        let disks = Disks::of_data_dir(Path::new(env!("CARGO_MANIFEST_DIR")));
        let hung = lock(&disks.0);
        let waiting = [(); MEASUREMENTS_IN_FLIGHT_MAX].map(|()| disks.measure());
        let refused = disks.measure();
        drop(hung);
        assert!(block_on(refused).is_err());
        assert!(waiting.into_iter().all(|it| block_on(it).is_ok()));
    }
}
