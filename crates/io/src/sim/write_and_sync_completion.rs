//! The completion of writes and syncs: which data reaches the file, and which becomes durable.

use std::io;

use super::block_versions::SeqNo;
use super::dir_entries::Ino;
use super::fault::errno;
use super::state::{DiskState, OpCompletion, OpOutcome, stale_handle_error};
use crate::BLOCK;

impl DiskState {
    /// Completes a write: applies its data according to the outcome, durably if `dsync` is set.
    pub(super) fn complete_write(
        &mut self,
        ino: Ino,
        dsync: bool,
        completion: OpCompletion,
    ) -> io::Result<()> {
        let now = self.next_seq();
        let Some(write) = self.tree.content_mut(ino).take_in_flight_write(completion.op_id) else {
            return Ok(()); // An empty write is never recorded as in flight.
        };
        let mut at = write.position;
        match completion.outcome {
            OpOutcome::LoseWrite => return Ok(()),
            OpOutcome::FailWithErrno(errno) => {
                self.apply_partial_write(ino, at, &write.bytes, now);
                return Err(io::Error::from_raw_os_error(errno));
            }
            OpOutcome::Crashed { is_power_cut: false, .. } => {
                self.apply_partial_write(ino, at, &write.bytes, now);
                return Err(stale_handle_error());
            }
            // Apply the whole write as unsynced data. The power cut is simulated afterwards, and
            // picks old or new data for each sector.
            OpOutcome::Crashed { is_power_cut: true, .. } => {
                self.write_blocks_until_disk_full(ino, at, &write.bytes, now);
                return Err(stale_handle_error());
            }
            OpOutcome::MisdirectWrite(by) => {
                at = at.saturating_add_signed(by.saturating_mul(BLOCK as i64));
            }
            OpOutcome::Normal | OpOutcome::FlipBitOnRead => {}
        }
        let applied = self.write_blocks_until_disk_full(ino, at, &write.bytes, now);
        // A misdirected write is a device fault, and a device never reports ENOSPC. The write
        // succeeds, and any part without space is lost.
        let is_misdirected = matches!(completion.outcome, OpOutcome::MisdirectWrite(_));
        if applied < write.bytes.len() && !is_misdirected {
            return Err(io::Error::from_raw_os_error(errno::ENOSPC));
        }
        if dsync && applied != 0 {
            self.tree.content_mut(ino).persist_dsync_write(at, applied);
        }
        Ok(())
    }

    /// Applies as many leading blocks as there is space for, and returns the number of bytes
    /// applied.
    fn write_blocks_until_disk_full(
        &mut self,
        ino: Ino,
        at: u64,
        bytes: &[u8],
        now: SeqNo,
    ) -> usize {
        let first = at / BLOCK as u64;
        let mut fits = 0;
        while fits < bytes.len() {
            let block = first + (fits / BLOCK) as u64;
            if self.tree.content(ino).is_block_unallocated(block) {
                if self.used_bytes + BLOCK as u64 > self.limits.capacity_bytes {
                    break;
                }
                self.used_bytes += BLOCK as u64;
            }
            fits += BLOCK;
        }
        if fits != 0 {
            self.tree.content_mut(ino).apply_write(at, &bytes[..fits], now);
        }
        fits
    }

    fn apply_partial_write(&mut self, ino: Ino, at: u64, bytes: &[u8], now: SeqNo) {
        let mut rng = self.rng.fork();
        let content = self.tree.content_mut(ino);
        let before = content.allocated_bytes();
        content.apply_partial_write(at, bytes, now, &mut rng);
        self.used_bytes += content.allocated_bytes() - before;
    }

    pub(super) fn complete_sync(&mut self, ino: Ino, completion: OpCompletion) -> io::Result<()> {
        let content = self.tree.content_mut(ino);
        match completion.outcome {
            OpOutcome::FailWithErrno(errno) => {
                content.mark_sync_failed(completion.submitted_at);
                Err(io::Error::from_raw_os_error(errno))
            }
            OpOutcome::Crashed { took_effect: applied, .. } => {
                if applied {
                    content.persist_changes_before(completion.submitted_at);
                }
                Err(stale_handle_error())
            }
            _ => {
                content.persist_changes_before(completion.submitted_at);
                Ok(())
            }
        }
    }

    pub(super) fn complete_sync_dir(
        &mut self,
        dir: Ino,
        completion: OpCompletion,
    ) -> io::Result<()> {
        match completion.outcome {
            OpOutcome::FailWithErrno(errno) => {
                self.tree.mark_sync_failed(dir, completion.submitted_at);
                Err(io::Error::from_raw_os_error(errno))
            }
            OpOutcome::Crashed { took_effect: applied, .. } => {
                if applied {
                    self.tree.persist_changes_before(dir, completion.submitted_at);
                }
                Err(stale_handle_error())
            }
            _ => {
                self.tree.persist_changes_before(dir, completion.submitted_at);
                self.drop_unreachable_inodes();
                Ok(())
            }
        }
    }
}
