//! The adapter for wal-db. It has no batch append, so each record costs one pwrite. Concurrent
//! threads share one sync.

use std::path::Path;

use wal_db::Wal;

use super::{Log, RecordSink};
use crate::BoxError;
use crate::workload::WorkloadClass;

struct WalDbAdapter<S: wal_db::WalStore> {
    wal: Wal<S>,
    is_durable: bool,
}

pub(super) fn open(dir: &Path, class: WorkloadClass) -> Result<Box<dyn Log>, BoxError> {
    let wal = Wal::open(dir.join("log"))?;
    Ok(Box::new(WalDbAdapter { wal, is_durable: class.is_durable() }))
}

impl<S: wal_db::WalStore + Send + Sync> Log for WalDbAdapter<S> {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        if let ([record], true) = (records, self.is_durable) {
            return Ok(self.wal.append_and_sync(record).map(drop)?);
        }
        for record in records {
            self.wal.append(record).map(drop)?;
        }
        if self.is_durable {
            self.wal.sync()?;
        }
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        self.wal.sync()?;
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let wal = Wal::open(dir.join("log"))?;
    for record in wal.iter()? {
        sink(record?.data())?;
    }
    Ok(())
}
