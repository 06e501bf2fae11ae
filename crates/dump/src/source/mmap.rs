//! A read-only mapping of a file.
#![expect(unsafe_code, reason = "mapping a file is unsafe: another process may change it under us")]

use std::fs::File;
use std::io;
use std::ops::Deref;

use memmap2::{Advice, Mmap, MmapOptions};

use crate::source::sigbus::SigbusGuard;

/// The expected access pattern of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessPattern {
    /// From start to end, with read-ahead.
    Sequential,
    /// Small scattered reads, without read-ahead.
    Sparse,
}

/// The first `len` bytes of a file, mapped for reading.
///
/// # Safety contract
///
/// Rust requires that the bytes of a `&[u8]` do not change while it is borrowed, and an access
/// beyond the end of the file raises SIGBUS. Neither can be ruled out if another process modifies
/// the file. These measures limit the risk:
///
/// - A mapping is read-only, belongs to one pass over one file, and is dropped after that pass.
/// - It never extends beyond the length that fstat returned when the file was opened.
/// - Only [`crate::source`] creates mappings, and only for files that no process holds an flock on
///   (`flock.rs`). An engine locks every segment that it may still write or truncate, from before
///   recovery until the file is sealed. Such files are read with O_DIRECT instead.
/// - The Iggy server takes no lock, but it only appends to a segment or unlinks it. Bytes below the
///   length at open do not change, and an unlinked file exists as long as its mapping.
/// - The decoder checks every length against the slice each time it is used. Bytes that change
///   during a read can therefore cause a wrong verdict, but never an invalid access.
/// - If the file is truncated anyway (by hand, or by an engine that starts during the pass), reads
///   return zeros instead of raising SIGBUS (`sigbus.rs`), and the pass ends with an error.
pub(crate) struct Mapping {
    // Field order matters: the guard must be dropped before the mapping.
    guard: SigbusGuard,
    map: Mmap,
}

impl Mapping {
    /// Maps the first `len` bytes of `file`. `len` is not zero (the kernel refuses that).
    pub(crate) fn new(file: &File, len: usize) -> io::Result<Mapping> {
        // SAFETY: see the contract above. The caller has checked the locks and passes the length
        // that fstat returned.
        let map = unsafe { MmapOptions::new().len(len).map(file)? };
        let start = map.as_ptr().addr();
        let guard = SigbusGuard::register(start, start + len)
            .ok_or_else(|| io::Error::other("too many files are mapped"))?;
        let mapping = Mapping { guard, map };
        mapping.advise(AccessPattern::Sequential);
        Ok(mapping)
    }

    /// Passes the access pattern to the kernel with madvise. It is only a hint, so errors are
    /// ignored.
    pub(crate) fn advise(&self, pattern: AccessPattern) {
        let _ = self.map.advise(match pattern {
            AccessPattern::Sequential => Advice::Sequential,
            AccessPattern::Sparse => Advice::Random,
        });
    }

    /// Whether an access hit a truncated part of the file and was given zeros.
    pub(crate) fn was_truncated(&self) -> bool {
        self.guard.was_truncated()
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.map
    }
}
