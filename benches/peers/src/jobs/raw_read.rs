//! The baseline of a point read: one block, read with O_DIRECT from a file of the same payloads.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use memmap2::MmapMut;
use nix::libc::O_DIRECT;

use super::{Costs, Result, Run, SMALL_PAYLOAD};

const BLOCK_BYTES: u64 = 4096;

pub(super) fn measure(run: &Run<'_>) -> Result<Costs> {
    let path = run.dir.join("file");
    let position_of = |offset| offset * SMALL_PAYLOAD.len() as u64;
    let mut file = File::create_new(&path)?;
    file.write_all(&vec![7; (position_of(run.point_read_messages()) + BLOCK_BYTES) as usize])?;
    file.sync_all()?;
    let file = OpenOptions::new().read(true).custom_flags(O_DIRECT).open(&path)?;
    let mut block = MmapMut::map_anon(BLOCK_BYTES as usize)?;
    run.time_point_reads(|offset| {
        Ok(file.read_exact_at(&mut block, position_of(offset) / BLOCK_BYTES * BLOCK_BYTES)?)
    })
}
