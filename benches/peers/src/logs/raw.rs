//! A plain file, which shows the speed that is possible without a log's work (checksums, index,
//! segments, recovery).
//!
//! The buffered variant uses pwrite, followed by fdatasync in the durable classes. The direct
//! variant uses O_DIRECT at queue depth 1 on a preallocated file, and pads batches to whole blocks.
//! In the durable classes it writes with O_DSYNC into a zero-filled file. The zero-fill is timed,
//! as it is for Corelog.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc::{O_DIRECT, O_DSYNC};
use rustix::fs::{FallocateFlags, fallocate};

use super::plain_file::{BLOCK_BYTES, with_padded_copy, write_zeros};
use super::{Log, RecordSink};
use crate::BoxError;
use crate::workload::{RECORD_BYTES, Workload, WorkloadClass};

struct RawFile {
    file: File,
    /// The file position of the next batch.
    next_position: AtomicU64,
    /// The bytes that each batch occupies, including padding.
    bytes_per_batch: usize,
    needs_sync: bool,
}

/// Returns the bytes that a batch occupies in the file, including padding.
fn bytes_per_batch(workload: Workload, is_direct: bool) -> usize {
    let bytes = workload.records_per_batch as usize * RECORD_BYTES;
    if is_direct { bytes.next_multiple_of(BLOCK_BYTES) } else { bytes }
}

pub(super) fn open(
    dir: &Path,
    class: WorkloadClass,
    workload: Workload,
    is_direct: bool,
) -> Result<Box<dyn Log>, BoxError> {
    let path = dir.join("file");
    let batch_bytes = bytes_per_batch(workload, is_direct);
    let mut file = File::create_new(&path)?;
    if is_direct {
        let open = |flags| OpenOptions::new().write(true).custom_flags(flags).open(&path);
        let bytes =
            batch_bytes * workload.batches_per_producer as usize * workload.producers as usize;
        file = open(O_DIRECT)?;
        fallocate(&file, FallocateFlags::empty(), 0, bytes as u64)?;
        if class.is_durable() {
            super::require_dsync(dir)?;
            write_zeros(&file, bytes)?;
            file = open(O_DIRECT | O_DSYNC)?;
        }
        file.sync_all()?;
    }
    let needs_sync = class.is_durable() && !is_direct;
    Ok(Box::new(RawFile {
        file,
        next_position: AtomicU64::new(0),
        bytes_per_batch: batch_bytes,
        needs_sync,
    }))
}

impl Log for RawFile {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        with_padded_copy(records, self.bytes_per_batch, |batch| {
            self.file.write_all_at(
                batch,
                self.next_position.fetch_add(self.bytes_per_batch as u64, Ordering::Relaxed),
            )
        })?;
        if self.needs_sync {
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        self.file.sync_data()?;
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

pub(super) fn read(
    dir: &Path,
    workload: Workload,
    is_direct: bool,
    sink: RecordSink<'_>,
) -> Result<(), BoxError> {
    let file = File::open(dir.join("file"))?;
    let batch_bytes = bytes_per_batch(workload, is_direct);
    let mut batch = vec![0; batch_bytes];
    for number in 0..workload.batches_per_producer * u64::from(workload.producers) {
        file.read_exact_at(&mut batch, number * batch_bytes as u64)?;
        for record in batch.chunks(RECORD_BYTES).take(workload.records_per_batch as usize) {
            sink(record)?;
        }
    }
    Ok(())
}
