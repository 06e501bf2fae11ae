//! The adapter for fjall. As a key-value store, it also keeps an index and rewrites the data. A key
//! is the producer and the record number. `PersistMode::Buffer` flushes fjall's buffer to its
//! journal file without a sync.

use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::{Log, RecordSink};
use crate::BoxError;
use crate::workload::WorkloadClass;

struct FjallAdapter {
    db: Database,
    records: Keyspace,
    mode: PersistMode,
}

fn open_database(dir: &Path) -> Result<(Database, Keyspace), BoxError> {
    let db = Database::builder(dir.join("db")).open()?;
    let records = db.keyspace("records", KeyspaceCreateOptions::default)?;
    Ok((db, records))
}

pub(super) fn open(dir: &Path, class: WorkloadClass) -> Result<Box<dyn Log>, BoxError> {
    let (db, records) = open_database(dir)?;
    let mode = if class.is_durable() { PersistMode::SyncData } else { PersistMode::Buffer };
    Ok(Box::new(FjallAdapter { db, records, mode }))
}

impl Log for FjallAdapter {
    fn append(&self, producer: u32, first: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let mut batch = self.db.batch().durability(Some(self.mode));
        for (number, record) in (first..).zip(records) {
            let mut key = [0; 12];
            key[..4].copy_from_slice(&producer.to_be_bytes());
            key[4..].copy_from_slice(&number.to_be_bytes());
            batch.insert(&self.records, key.as_slice(), *record);
        }
        Ok(batch.commit()?)
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        self.db.persist(PersistMode::SyncData)?;
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let (_db, records) = open_database(dir)?;
    for entry in records.iter() {
        let (_, record) = entry.into_inner()?;
        sink(&record)?;
    }
    Ok(())
}
