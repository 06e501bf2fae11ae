//! Helpers that give the plain-file baselines the same I/O optimisations as Corelog: huge-page
//! buffers and zero-filled files.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use memmap2::{Advice, MmapMut};

pub(super) const BLOCK_BYTES: usize = 4096;

/// The size and alignment of a buffer: one huge page, which holds a batch of any workload.
const BUFFER_BYTES: usize = 2 << 20;

thread_local! {
    static MAPPING: RefCell<MmapMut> = RefCell::new(map_buffer());
}

fn map_buffer() -> MmapMut {
    let mapping = MmapMut::map_anon(2 * BUFFER_BYTES).expect("memory for one buffer");
    // A failure is ignored. The comparison stays fair, because without huge pages in the kernel
    // Corelog has none either.
    let _ = mapping.advise(Advice::HugePage);
    mapping
}

/// Copies `parts` into this thread's reused buffer, pads them with zeros to `len` bytes, and passes
/// them to `write`.
pub(super) fn with_padded_copy<T>(
    parts: &[&[u8]],
    len: usize,
    write: impl FnOnce(&[u8]) -> T,
) -> T {
    MAPPING.with_borrow_mut(|mapping| {
        let start = mapping.as_ptr().align_offset(BUFFER_BYTES);
        let buffer = &mut mapping[start..][..len];
        let mut filled = 0;
        for part in parts {
            buffer[filled..][..part.len()].copy_from_slice(part);
            filled += part.len();
        }
        buffer[filled..].fill(0);
        write(buffer)
    })
}

/// Writes `len` zeros, so that later synced writes need no metadata update.
pub(super) fn write_zeros(file: &File, len: usize) -> io::Result<()> {
    with_padded_copy(&[], BUFFER_BYTES, |zeros| {
        let write = |at: usize| file.write_all_at(&zeros[..zeros.len().min(len - at)], at as u64);
        (0..len).step_by(zeros.len()).try_for_each(write)
    })
}
