//! The adapter for commitlog. It allows one writer and cannot sync data (its `flush` calls
//! `File::flush`, which does nothing), so it runs only in the `written` class.

use std::path::Path;
use std::sync::Mutex;

use commitlog::message::{MessageBuf, MessageSet};
use commitlog::{CommitLog, LogOptions, ReadLimit};

use super::{Log, RecordSink};
use crate::BoxError;

/// Larger than the largest batch of any workload.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// The log, and a buffer that is reused for every batch.
struct CommitlogAdapter(Mutex<(CommitLog, MessageBuf)>);

fn open_log(dir: &Path) -> Result<CommitLog, BoxError> {
    let mut options = LogOptions::new(dir.join("log"));
    options.message_max_bytes(BATCH_BYTES_MAX);
    Ok(CommitLog::new(options)?)
}

pub(super) fn open(dir: &Path) -> Result<Box<dyn Log>, BoxError> {
    Ok(Box::new(CommitlogAdapter(Mutex::new((open_log(dir)?, MessageBuf::default())))))
}

impl Log for CommitlogAdapter {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let (log, buffer) = &mut *self.0.lock().expect("nothing panics under this lock");
        buffer.clear();
        for record in records {
            buffer.push(record).map_err(|error| format!("{error:?}"))?;
        }
        log.append(buffer).map_err(|error| format!("{error:?}"))?;
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        Ok(false)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let log = open_log(dir)?;
    let mut offset = 0;
    loop {
        let limit = ReadLimit::max_bytes(1 << 20);
        let found = log.read(offset, limit).map_err(|error| format!("{error:?}"))?;
        let before = offset;
        for message in found.iter() {
            sink(message.payload())?;
            offset = message.offset() + 1;
        }
        if offset == before {
            return Ok(());
        }
    }
}
