//! The adapter for okaywal, with one entry per batch and one chunk per record. `commit` always
//! syncs, and threads share a sync. The limits are raised, because with the defaults okaywal
//! recycles segments before they are read back.

use std::io;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};

use okaywal::{Configuration, Entry, EntryId, LogManager, LogVoid, SegmentReader, WriteAheadLog};

use super::{Log, RecordSink};
use crate::BoxError;
use crate::workload::Workload;

const LOG_BYTES: u32 = 1 << 30;

struct OkaywalAdapter(WriteAheadLog);

/// Returns a configuration that zero-fills only the space that `workload` needs, including headers.
fn configuration(dir: &Path, workload: Workload) -> Configuration {
    let headers = u64::from(workload.producers)
        * (workload.batches_per_producer + workload.records_per_producer())
        * 10;
    Configuration::default_for(dir.join("log"))
        .preallocate_bytes((workload.payload_bytes() + headers + 4096).min(LOG_BYTES.into()) as u32)
        .checkpoint_after_bytes(LOG_BYTES.into())
}

pub(super) fn open(dir: &Path, workload: Workload) -> Result<Box<dyn Log>, BoxError> {
    Ok(Box::new(OkaywalAdapter(configuration(dir, workload).open(LogVoid)?)))
}

impl Log for OkaywalAdapter {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let mut entry = self.0.begin_entry()?;
        for record in records {
            entry.write_chunk(record)?;
        }
        entry.commit()?;
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        // Every commit has already synced.
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(self.0.shutdown()?)
    }
}

/// Forwards the records that recovery finds. This is the only way to read a whole okaywal log.
#[derive(Debug)]
struct RecoveryCollector(Sender<Vec<u8>>);

impl LogManager for RecoveryCollector {
    fn recover(&mut self, entry: &mut Entry<'_>) -> io::Result<()> {
        for chunk in entry.read_all_chunks()?.into_iter().flatten() {
            self.0.send(chunk).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn checkpoint_to(
        &mut self,
        _: EntryId,
        _: &mut SegmentReader,
        _: &WriteAheadLog,
    ) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, workload: Workload, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let (found, records) = channel();
    let log = configuration(dir, workload).open(RecoveryCollector(found))?;
    // Recovery finishes during `open`, so all records are already in the channel.
    while let Ok(record) = records.try_recv() {
        sink(&record)?;
    }
    Ok(log.shutdown()?)
}
