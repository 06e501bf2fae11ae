//! Reads `{data}/clock`, which format 1 kept above every timestamp it had issued. Where the file
//! exists, timestamps start at its value until the wall clock has passed it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corelog_format::{ClockRecord, SLOT_LEN, Slot, SlotError};
use corelog_io::IoError;

use crate::data_dir::read_small;

/// The engine's clock record could not be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClockError {
    /// The record cannot be read or written.
    #[error("{0}")]
    Io(#[source] IoError),
    /// The record is not one that this version can use.
    #[error("{path}: {why}{}", advice(.why))]
    Record {
        /// The file that holds it.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        why: SlotError,
    },
}

/// The most that one startup advances the record: room for 3.6 billion batches per partition.
const STEP_MAX_US: u64 = 3_600_000_000;

/// The lowest timestamp that the record at `path` allows; 0 without one.
///
/// While the record leads the clock, timestamps count up from it by one per batch. It is advanced
/// here so that the next run starts above them, even if their batches are lost.
pub(crate) fn reserve_timestamp_floor_us(path: &Path, now_us: u64) -> Result<u64, ClockError> {
    let slots = read_small(path, 2 * SLOT_LEN)?;
    let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
    let picked =
        ClockRecord::pick(a, b).map_err(|why| ClockError::Record { path: path.to_owned(), why })?;
    let Some((record, slot)) = picked else { return Ok(0) };
    let step_us = (record.ceiling_us.saturating_sub(now_us) / 8).min(STEP_MAX_US);
    if step_us > 0 {
        // A full disk must not prevent the startup.
        let _ = advance(path, record, slot, step_us);
    }
    Ok(record.ceiling_us)
}

/// Writes both slots, the current one last.
fn advance(path: &Path, mut record: ClockRecord, current: Slot, step_us: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    record.ceiling_us = record.ceiling_us.saturating_add(step_us);
    for slot in [current.other(), current] {
        record.sequence = record.sequence.saturating_add(1);
        file.write_all_at(&record.encode(), slot.position())?;
        file.sync_data()?;
    }
    Ok(())
}

impl From<IoError> for ClockError {
    fn from(error: IoError) -> Self {
        ClockError::Io(error)
    }
}

fn advice(why: &SlotError) -> &'static str {
    match why {
        SlotError::BothDamaged { .. } => "; if the system clock is correct, move the file away",
        _ => "",
    }
}
