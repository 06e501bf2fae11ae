//! The adapter for raft-engine. Each ordered record sequence is a separate Raft group, because the
//! indexes within a group must be contiguous. Compression is off, as in the other logs. File
//! recycling keeps its default.

use std::path::Path;

use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};

use super::{Log, RecordSink};
use crate::BoxError;
use crate::workload::{Workload, WorkloadClass};

/// Tells raft-engine the entry type, a protobuf message, and derives an entry's index from its
/// record number.
#[derive(Clone)]
struct RecordEntryType;

impl MessageExt for RecordEntryType {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        let number = entry.value[8..16].try_into().expect("8 bytes");
        // Raft indexes begin at 1.
        u64::from_le_bytes(number) + 1
    }
}

/// A Raft group that holds no records. `sync_if_supported` writes a dummy key to it to force a
/// sync.
const RAFT_GROUP_FOR_SYNC_WRITES: u64 = u64::MAX;

struct RaftEngineAdapter {
    engine: Engine,
    is_durable: bool,
}

fn open_engine(dir: &Path) -> Result<Engine, BoxError> {
    let config = Config {
        dir: dir.join("log").display().to_string(),
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    };
    Ok(Engine::open(config)?)
}

pub(super) fn open(dir: &Path, class: WorkloadClass) -> Result<Box<dyn Log>, BoxError> {
    Ok(Box::new(RaftEngineAdapter { engine: open_engine(dir)?, is_durable: class.is_durable() }))
}

impl Log for RaftEngineAdapter {
    fn append(&self, sequence_id: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let entry = |record: &&[u8]| {
            let mut entry = BytesValue::new();
            entry.value = record.to_vec();
            entry
        };
        let entries: Vec<BytesValue> = records.iter().map(entry).collect();
        let mut batch = LogBatch::default();
        batch.add_entries::<RecordEntryType>(u64::from(sequence_id) + 1, &entries)?;
        self.engine.write(&mut batch, self.is_durable)?;
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        // `Engine::sync` performs an empty write, which syncs nothing, so write a marker with sync
        // enabled instead.
        let mut end = LogBatch::default();
        end.put(RAFT_GROUP_FOR_SYNC_WRITES, b"end".to_vec(), b"end".to_vec())?;
        self.engine.write(&mut end, true)?;
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(
    dir: &Path,
    _: WorkloadClass,
    workload: Workload,
    sink: RecordSink<'_>,
) -> Result<(), BoxError> {
    const ENTRIES_PER_FETCH: u64 = 1000;
    let engine = open_engine(dir)?;
    for group in 1..=u64::from(workload.record_sequence_count) {
        let end = engine.last_index(group).map_or(0, |last| last + 1);
        let mut next = engine.first_index(group).unwrap_or(0);
        while next < end {
            let mut entries = Vec::new();
            let upto = end.min(next + ENTRIES_PER_FETCH);
            engine.fetch_entries_to::<RecordEntryType>(group, next, upto, None, &mut entries)?;
            entries.iter().try_for_each(|entry| sink(&entry.value))?;
            next = upto;
        }
    }
    Ok(())
}
