//! The adapter for walrus. A batch always ends with a sync of the files that it touched, whatever
//! the sync schedule, and each single entry is synced too. walrus is configured through the
//! environment, so the parent process sets WALRUS_QUIET and WALRUS_DATA_DIR.

use walrus_rust::{FsyncSchedule, ReadConsistency, Walrus};

use super::{Log, RecordSink};
use crate::BoxError;

const TOPIC: &str = "records";

struct WalrusAdapter(Walrus);

fn open_walrus() -> Result<Walrus, BoxError> {
    let reads = ReadConsistency::AtLeastOnce { persist_every: u32::MAX };
    Ok(Walrus::with_consistency_and_schedule(reads, FsyncSchedule::SyncEach)?)
}

pub(super) fn open() -> Result<Box<dyn Log>, BoxError> {
    Ok(Box::new(WalrusAdapter(open_walrus()?)))
}

impl Log for WalrusAdapter {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        match records {
            [record] => self.0.append_for_topic(TOPIC, record)?,
            records => self.0.batch_append_for_topic(TOPIC, records)?,
        }
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        // Every append has already synced.
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(sink: RecordSink<'_>) -> Result<(), BoxError> {
    let walrus = open_walrus()?;
    loop {
        let found = walrus.batch_read_for_topic(TOPIC, 1 << 20, true)?;
        if found.is_empty() {
            return Ok(());
        }
        found.iter().try_for_each(|entry| sink(&entry.data))?;
    }
}
