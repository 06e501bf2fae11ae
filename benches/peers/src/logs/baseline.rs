//! A baseline that writes Corelog's batches to a plain file on the caller's thread, with one system
//! call each.
//!
//! Durable batches are padded to whole blocks, and written with O_DIRECT and O_DSYNC into a
//! zero-filled file. The zero-fill is not timed. Other batches go to the page cache.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ::corelog::internal::format::{BatchBuilder, UnverifiedBatch};
use rustix::fs::{Advice, OFlags, fadvise};

use super::corelog::messages;
use super::plain_file::{BLOCK_BYTES, with_padded_copy, write_zeros};
use super::{Log, RecordSink};
use crate::BoxError;
use crate::workload::{Workload, WorkloadClass};

struct PlainFileBaseline {
    file: File,
    is_durable: bool,
}

pub(super) fn open(
    dir: &Path,
    class: WorkloadClass,
    workload: Workload,
) -> Result<Box<dyn Log>, BoxError> {
    let path = dir.join("file");
    let is_durable = class.is_durable();
    let mut file = File::create_new(&path)?;
    if is_durable {
        super::require_dsync(dir)?;
        let record = vec![0; workload.record_bytes];
        let batch =
            BatchBuilder::build(messages(&vec![&record[..]; workload.records_per_batch as usize]))?;
        let step = batch.len().next_multiple_of(BLOCK_BYTES);
        write_zeros(
            &file,
            step * workload.batches_per_producer as usize * workload.producers as usize,
        )?;
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
        let flags = OFlags::DIRECT.bits() as i32 | nix::libc::O_DSYNC;
        file = OpenOptions::new().write(true).custom_flags(flags).open(path)?;
    }
    Ok(Box::new(PlainFileBaseline { file, is_durable }))
}

impl Log for PlainFileBaseline {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let batch = BatchBuilder::build(messages(records))?;
        if !self.is_durable {
            return Ok((&self.file).write_all(&batch)?);
        }
        let padded = batch.len().next_multiple_of(BLOCK_BYTES);
        Ok(with_padded_copy(&[&batch], padded, |blocks| (&self.file).write_all(blocks))?)
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        self.file.sync_data()?;
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, class: WorkloadClass, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let bytes = fs::read(dir.join("file"))?;
    let mut at = 0;
    while at < bytes.len() {
        let batch = UnverifiedBatch::split_first(&bytes[at..])?.0.verify()?;
        batch.frames().try_for_each(|frame| sink(frame.payload()))?;
        at +=
            batch.bytes().len().next_multiple_of(if class.is_durable() { BLOCK_BYTES } else { 1 });
    }
    Ok(())
}
