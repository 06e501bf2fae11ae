//! The adapter for open-wal. It allows one writer, and keeps appends in memory until `commit`
//! writes and syncs them.

use std::path::Path;
use std::sync::Mutex;

use open_wal::{Lsn, Wal, WalConfig};

use super::{Log, RecordSink};
use crate::BoxError;

struct OpenWalAdapter(Mutex<Wal>);

pub(super) fn open(dir: &Path) -> Result<Box<dyn Log>, BoxError> {
    let (wal, _) = Wal::open(&dir.join("log"), WalConfig::default())?;
    Ok(Box::new(OpenWalAdapter(Mutex::new(wal))))
}

impl Log for OpenWalAdapter {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let mut wal = self.0.lock().expect("nothing panics under this lock");
        for record in records {
            wal.append(record)?;
        }
        wal.commit()?;
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        // Every commit has already synced.
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let (wal, _) = Wal::open(&dir.join("log"), WalConfig::default())?;
    let mut reader = wal.reader_from(Lsn(0))?;
    while let Some(record) = reader.next() {
        let (_, record) = record?;
        sink(record)?;
    }
    Ok(())
}
