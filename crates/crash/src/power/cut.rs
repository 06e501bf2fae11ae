//! What a power cut leaves of a device: everything that was flushed, and of the rest any part.
//!
//! A write is safe when a flush was asked for after it had been answered. Every other write is
//! loose: it may have reached the medium whole, in sectors, or not at all, and before or after any
//! write that was in flight at the same time. Two writes to one place never change their order if
//! the first had been answered before the second was asked for.

use std::fmt;

use corelog_io::sim::Rng;

use super::image::Image;
use super::trace::{DeviceTrace, Write};

/// How the loose writes fare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossPattern {
    /// None is there.
    None,
    /// All are there.
    All,
    /// The first ones are there, in the order of asking.
    Prefix,
    /// Any are there.
    Any,
    /// All but one are there.
    AllButOne,
    /// One is there.
    One,
    /// Of each, any of its aligned pieces of 512 bytes are there: what a sector is to most devices.
    /// Where a file system does not stand that, of 4096 bytes.
    Torn512,
    /// Of each, any of its aligned pieces of 4096 bytes are there.
    Torn4096,
    /// Any are there, and those that were in flight together took another order.
    Reordered,
}

/// Every shape, with its name in reports.
pub const LOSS_PATTERNS: [(LossPattern, &str); 9] = [
    (LossPattern::None, "none"),
    (LossPattern::All, "all"),
    (LossPattern::Prefix, "prefix"),
    (LossPattern::Any, "any"),
    (LossPattern::AllButOne, "all-but-one"),
    (LossPattern::One, "one"),
    (LossPattern::Torn512, "torn-512"),
    (LossPattern::Torn4096, "torn-4096"),
    (LossPattern::Reordered, "reordered"),
];

/// One power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PowerCut {
    /// Entries of the journal before it.
    pub position: usize,
    /// How the loose writes fare.
    pub pattern: LossPattern,
    /// Draws what the shape leaves open.
    pub seed: u64,
    /// The rig's own canary: this many last flushes did nothing, like those of a disk that lies.
    pub ignored_flushes: usize,
}

impl fmt::Display for PowerCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pattern = LOSS_PATTERNS.iter().find(|(pattern, _)| *pattern == self.pattern);
        let name = pattern.map_or("?", |(_, name)| name);
        write!(f, "{}:{name}:{}", self.position, self.seed)?;
        if self.ignored_flushes > 0 {
            write!(f, ":{}", self.ignored_flushes)?;
        }
        Ok(())
    }
}

impl PowerCut {
    /// The device as this cut leaves it, if it held `base` when `journal` began. What does not
    /// `survive_tearing` is not torn below 4096 bytes.
    ///
    /// # Panics
    /// If the journal does not reach as far as the cut.
    pub fn build_image(
        &self,
        base: &Image,
        trace: &DeviceTrace,
        survives_tearing: impl Fn(u64, &[u8]) -> bool,
    ) -> Image {
        let mut random = Rng::new(self.seed);
        let flushed = trace.last_effective_flush(self.position, self.ignored_flushes);
        let is_flushed = |write: &Write<'_>| write.is_flushed_by(flushed);
        let mut writes = trace.writes_before(self.position);
        if self.pattern == LossPattern::Reordered {
            // Each takes effect at some moment between its question and its answer.
            writes.sort_by_cached_key(|write| {
                let until = write.completed.unwrap_or(self.position);
                // Halves of an entry, so that an answer stands before the next question.
                2 * write.submitted as u64 + random.below(2 * (until - write.submitted) as u64)
            });
        }
        let unflushed = writes.iter().filter(|write| !is_flushed(write)).count() as u64;
        let mut filter = WriteFilter::random(self.pattern, unflushed, &mut random);
        let mut image = base.clone();
        for write in &writes {
            if is_flushed(write) {
                image.write(write.at, write.bytes);
            } else {
                let sector = if survives_tearing(write.at, write.bytes) { 512 } else { 4096 };
                filter.apply(write, sector, &mut image, &mut random);
            }
        }
        image
    }
}

/// What becomes of the loose writes, one after the other.
struct WriteFilter {
    pattern: LossPattern,
    /// A write, or a piece of one, is kept this many times of a hundred.
    kept_percent: u64,
    /// The one that `Prefix`, `AllButOne` and `One` speak of, by number.
    chosen_index: u64,
    /// Number of the next one.
    next_index: u64,
}

impl WriteFilter {
    fn random(pattern: LossPattern, unflushed: u64, random: &mut Rng) -> Self {
        let kept_percent = random.pick(&[10, 50, 90]);
        WriteFilter {
            pattern,
            kept_percent,
            chosen_index: random.below(unflushed + 1),
            next_index: 0,
        }
    }

    fn apply(&mut self, write: &Write<'_>, sector: u64, image: &mut Image, random: &mut Rng) {
        let number = self.next_index;
        self.next_index += 1;
        let kept = match self.pattern {
            LossPattern::None => false,
            LossPattern::All => true,
            LossPattern::Prefix => number < self.chosen_index,
            LossPattern::AllButOne => number != self.chosen_index,
            LossPattern::One => number == self.chosen_index,
            LossPattern::Any | LossPattern::Reordered => random.below(100) < self.kept_percent,
            LossPattern::Torn512 => return self.tear(write, sector, image, random),
            LossPattern::Torn4096 => return self.tear(write, 4096, image, random),
        };
        if kept {
            image.write(write.at, write.bytes);
        }
    }

    /// Keeps any of the aligned pieces of `size` bytes.
    fn tear(&self, write: &Write<'_>, size: u64, image: &mut Image, random: &mut Rng) {
        let end = write.at + write.bytes.len() as u64;
        let mut from = write.at;
        while from < end {
            let to = end.min((from / size + 1) * size);
            if random.below(100) < self.kept_percent {
                let range = (from - write.at) as usize..(to - write.at) as usize;
                image.write(from, &write.bytes[range]);
            }
            from = to;
        }
    }
}

#[cfg(test)]
mod tests;
