//! walrus: a batch always ends in a sync of the files it touched, whatever the schedule; single
//! entries sync each. Silenced by WALRUS_QUIET and pointed at its directory by WALRUS_DATA_DIR,
//! which the parent sets, as both are read from the environment.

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

    fn sync(&self) -> Result<bool, BoxError> {
        // Every append was one.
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
