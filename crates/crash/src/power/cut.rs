//! Builds the image that a power cut leaves: all flushed writes, and any subset of the others.
//!
//! A write is flushed if a flush was submitted after the write completed. Any other write may have
//! reached the medium completely, in some of its sectors, or not at all, and before or after any
//! write that was in flight at the same time. Two writes to the same location are never reordered
//! if the first completed before the second was submitted.

use std::fmt;

use corelog_io::sim::Rng;

use super::image::DiskImage;
use super::trace::{DeviceTrace, TracedWrite};

/// Which unflushed writes survive a power cut. Reports call this the cut's "shape".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteLossPattern {
    /// No write survives.
    KeepNone,
    /// All writes survive.
    KeepAll,
    /// A prefix of the writes survives, in submission order.
    KeepPrefix,
    /// A random subset survives.
    KeepRandomSubset,
    /// All writes but one survive.
    KeepAllButOne,
    /// A single write survives.
    KeepOne,
    /// A random subset of each write's aligned 512-byte sectors survives. Writes that the file
    /// system needs to be atomic are torn at 4096 bytes instead.
    TearInto512ByteSectors,
    /// A random subset of each write's aligned 4096-byte blocks survives.
    TearInto4096ByteBlocks,
    /// A random subset survives, and writes that were in flight together may be reordered.
    Reordered,
}

/// Every loss pattern, with its name in reports.
pub const LOSS_PATTERNS: [(WriteLossPattern, &str); 9] = [
    (WriteLossPattern::KeepNone, "none"),
    (WriteLossPattern::KeepAll, "all"),
    (WriteLossPattern::KeepPrefix, "prefix"),
    (WriteLossPattern::KeepRandomSubset, "any"),
    (WriteLossPattern::KeepAllButOne, "all-but-one"),
    (WriteLossPattern::KeepOne, "one"),
    (WriteLossPattern::TearInto512ByteSectors, "torn-512"),
    (WriteLossPattern::TearInto4096ByteBlocks, "torn-4096"),
    (WriteLossPattern::Reordered, "reordered"),
];

/// The parameters of one simulated power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PowerCut {
    /// The number of trace entries before the cut. Reports call this the cut's "place".
    pub trace_position: usize,
    /// Which unflushed writes survive.
    pub pattern: WriteLossPattern,
    /// The seed for the pattern's random choices.
    pub seed: u64,
    /// For the harness's self-test: this many flushes before the cut have no effect, as on a disk
    /// that ignores flushes.
    pub ignored_flushes: usize,
}

impl fmt::Display for PowerCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pattern = LOSS_PATTERNS.iter().find(|(pattern, _)| *pattern == self.pattern);
        let name = pattern.map_or("?", |(_, name)| name);
        write!(f, "{}:{name}:{}", self.trace_position, self.seed)?;
        if self.ignored_flushes > 0 {
            write!(f, ":{}", self.ignored_flushes)?;
        }
        Ok(())
    }
}

impl PowerCut {
    /// Returns the device's contents after this cut, given that it held `base` when `trace` began.
    /// A write for which `survives_tearing` returns false is only torn at 4096-byte boundaries.
    ///
    /// # Panics
    /// If the trace ends before the cut's position.
    pub fn build_image(
        &self,
        base: &DiskImage,
        trace: &DeviceTrace,
        survives_tearing: impl Fn(u64, &[u8]) -> bool,
    ) -> DiskImage {
        let mut random = Rng::new(self.seed);
        let flushed = trace.last_unignored_flush_index(self.trace_position, self.ignored_flushes);
        let is_flushed = |write: &TracedWrite<'_>| write.is_flushed_by(flushed);
        let mut writes = trace.writes_before(self.trace_position);
        if self.pattern == WriteLossPattern::Reordered {
            // Each write takes effect at a random moment between its submission and its completion.
            writes.sort_by_cached_key(|write| {
                let until = write.completion_trace_index.unwrap_or(self.trace_position);
                // The trace indices are doubled, so that the random moment can also fall between
                // two entries. It always precedes the write's completion, and so any write
                // submitted after that.
                2 * write.submission_trace_index as u64
                    + random.below(2 * (until - write.submission_trace_index) as u64)
            });
        }
        let unflushed = writes.iter().filter(|write| !is_flushed(write)).count() as u64;
        let mut filter = UnflushedWriteFilter::random(self.pattern, unflushed, &mut random);
        let mut image = base.clone();
        for write in &writes {
            if is_flushed(write) {
                image.write(write.device_position, write.bytes);
            } else {
                let sector =
                    if survives_tearing(write.device_position, write.bytes) { 512 } else { 4096 };
                filter.apply(write, sector, &mut image, &mut random);
            }
        }
        image
    }
}

/// Decides for each unflushed write in turn whether it survives.
struct UnflushedWriteFilter {
    pattern: WriteLossPattern,
    /// The probability, in per cent, that a write or a piece of a torn write survives.
    kept_percent: u64,
    /// The index of the only write that `KeepOne` keeps, the only one that `KeepAllButOne` loses,
    /// or the first one that `KeepPrefix` loses.
    write_index_selected_by_pattern: u64,
    /// The index of the next unflushed write.
    next_write_index: u64,
}

impl UnflushedWriteFilter {
    fn random(pattern: WriteLossPattern, unflushed: u64, random: &mut Rng) -> Self {
        let kept_percent = random.pick(&[10, 50, 90]);
        UnflushedWriteFilter {
            pattern,
            kept_percent,
            write_index_selected_by_pattern: random.below(unflushed + 1),
            next_write_index: 0,
        }
    }

    fn apply(
        &mut self,
        write: &TracedWrite<'_>,
        sector: u64,
        image: &mut DiskImage,
        random: &mut Rng,
    ) {
        let number = self.next_write_index;
        self.next_write_index += 1;
        let kept = match self.pattern {
            WriteLossPattern::KeepNone => false,
            WriteLossPattern::KeepAll => true,
            WriteLossPattern::KeepPrefix => number < self.write_index_selected_by_pattern,
            WriteLossPattern::KeepAllButOne => number != self.write_index_selected_by_pattern,
            WriteLossPattern::KeepOne => number == self.write_index_selected_by_pattern,
            WriteLossPattern::KeepRandomSubset | WriteLossPattern::Reordered => {
                random.below(100) < self.kept_percent
            }
            WriteLossPattern::TearInto512ByteSectors => {
                return self.apply_torn_write(write, sector, image, random);
            }
            WriteLossPattern::TearInto4096ByteBlocks => {
                return self.apply_torn_write(write, 4096, image, random);
            }
        };
        if kept {
            image.write(write.device_position, write.bytes);
        }
    }

    /// Applies a random subset of the write's aligned pieces of `size` bytes.
    fn apply_torn_write(
        &self,
        write: &TracedWrite<'_>,
        size: u64,
        image: &mut DiskImage,
        random: &mut Rng,
    ) {
        let end = write.device_position + write.bytes.len() as u64;
        let mut from = write.device_position;
        while from < end {
            let to = end.min((from / size + 1) * size);
            if random.below(100) < self.kept_percent {
                let range =
                    (from - write.device_position) as usize..(to - write.device_position) as usize;
                image.write(from, &write.bytes[range]);
            }
            from = to;
        }
    }
}

#[cfg(test)]
mod tests;
