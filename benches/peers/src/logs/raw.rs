//! A plain file: what a program without a log's work (checksums, index, segments, recovery) gets.
//!
//! Buffered: pwrite, and fdatasync where the answer is durable. Direct: O_DIRECT at depth 1 into an
//! allocated file; batches are padded to blocks. Durable ones are written with O_DSYNC over zeros,
//! whose writing is timed, as Corelog's is.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc::{O_DIRECT, O_DSYNC};
use rustix::fs::{FallocateFlags, fallocate};

use super::plain_file::{BLOCK, gathered, write_zeros};
use super::{Log, Sink};
use crate::Fault;
use crate::work::{Class, RECORD_BYTES, Work};

struct Raw {
    file: File,
    /// Where the next batch goes.
    at: AtomicU64,
    /// The bytes that each batch takes.
    step: usize,
    needs_sync: bool,
}

/// Bytes that a batch takes.
fn step(work: Work, is_direct: bool) -> usize {
    let bytes = work.records as usize * RECORD_BYTES;
    if is_direct { bytes.next_multiple_of(BLOCK) } else { bytes }
}

pub(super) fn open(
    dir: &Path,
    class: Class,
    work: Work,
    is_direct: bool,
) -> Result<Box<dyn Log>, Fault> {
    let (path, step) = (dir.join("file"), step(work, is_direct));
    let mut file = File::create_new(&path)?;
    if is_direct {
        let open = |flags| OpenOptions::new().write(true).custom_flags(flags).open(&path);
        let bytes = step * work.batches as usize * work.producers as usize;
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
    Ok(Box::new(Raw { file, at: AtomicU64::new(0), step, needs_sync }))
}

impl Log for Raw {
    fn append(&self, _: u32, _: u64, records: &[&[u8]]) -> Result<(), Fault> {
        gathered(records, self.step, |batch| {
            self.file.write_all_at(batch, self.at.fetch_add(self.step as u64, Ordering::Relaxed))
        })?;
        if self.needs_sync {
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<bool, Fault> {
        self.file.sync_data()?;
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

pub(super) fn read(dir: &Path, work: Work, is_direct: bool, sink: Sink<'_>) -> Result<(), Fault> {
    let file = File::open(dir.join("file"))?;
    let step = step(work, is_direct);
    let mut batch = vec![0; step];
    for number in 0..work.batches * u64::from(work.producers) {
        file.read_exact_at(&mut batch, number * step as u64)?;
        for record in batch.chunks(RECORD_BYTES).take(work.records as usize) {
            sink(record)?;
        }
    }
    Ok(())
}
