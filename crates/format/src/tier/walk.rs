//! Verifies a sealed segment, or a range of it, while its bytes stream by.
//!
//! After damage it continues where the damaged batch's header says that it ends. If that header is damaged
//! too, it continues at the first header from which a chain of headers leads to the next index entry, or else
//! at that entry.

use std::iter::successors;
use std::ops::Range;

use crate::checksum::Xxh3Stream;
use crate::{
    BATCH_HEADER_LEN, BatchHeader, Expect, FormatError, FormatErrorKind, Frame, IndexEntry, Scan,
    Step, may_follow, next_header,
};

/// The index of an uploaded segment has an entry per this many bytes of log.
const INDEX_STEP: u64 = 64 << 10;
/// Bytes after the start of a damaged batch that are searched. With an entry per [`INDEX_STEP`], they hold
/// every header up to the next entry.
const SEARCH_BYTES: u64 = 2 * INDEX_STEP;
/// Headers from which a search follows a chain. This bounds its work.
const CANDIDATES_MAX: usize = 64;

/// The position and first offset of a batch.
type Place = (u64, u64);

/// What a [`Walk`] finds, in offset order and without gaps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// A verified batch, and its position.
    Batch(BatchHeader, u64),
    /// Messages that cannot be read.
    Lost(Lost),
}

/// Messages that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lost {
    /// Their offsets.
    pub offsets: Range<u64>,
    /// Where the first should be.
    pub position: u64,
    /// What is wrong there.
    pub why: FormatError,
}

/// A walk over the batches with given offsets, at given positions.
#[derive(Debug)]
pub struct Walk {
    partition_id: u64,
    /// What remains.
    offsets: Range<u64>,
    positions: Range<u64>,
    hints: Vec<IndexEntry>,
    /// Damage after which no batch has verified yet.
    lost: Option<Lost>,
    /// The position of the next byte that is fed.
    fed: u64,
    /// The bytes of an incomplete batch, up to `fed`.
    carry: Vec<u8>,
}

impl Walk {
    /// `hints` are index entries, ascending by position. They may be wrong.
    pub fn new(
        partition_id: u32,
        offsets: Range<u64>,
        positions: Range<u64>,
        hints: Vec<IndexEntry>,
    ) -> Self {
        let (partition_id, fed) = (partition_id.into(), positions.start);
        Walk { partition_id, offsets, positions, hints, lost: None, fed, carry: Vec::new() }
    }

    /// Takes the next bytes. Keeps at most one batch of them, or 128 KiB after damage.
    pub fn feed(&mut self, mut bytes: &[u8], found: &mut impl FnMut(Found)) {
        let mut carry = std::mem::take(&mut self.carry);
        while !carry.is_empty() {
            let need = self.run(&carry, self.fed, found);
            let kept = self.fed.saturating_sub(self.positions.start) as usize;
            carry.drain(..carry.len() - kept.min(carry.len()));
            if need == 0 {
                return;
            }
            if bytes.is_empty() {
                self.carry = carry;
                return;
            }
            if !carry.is_empty() {
                let more;
                (more, bytes) = bytes.split_at((need - carry.len()).min(bytes.len()));
                carry.reserve_exact(need - carry.len());
                carry.extend_from_slice(more);
                self.fed += more.len() as u64;
            }
        }
        self.fed += bytes.len() as u64;
        if self.run(bytes, self.fed, found) > 0 {
            let kept = self.fed.saturating_sub(self.positions.start) as usize;
            carry.extend_from_slice(&bytes[bytes.len() - kept..]);
        }
        self.carry = carry;
    }

    /// Reports the offsets that the bytes did not reach.
    pub fn finish(mut self, found: &mut impl FnMut(Found)) {
        // An object that ends early: a damaged length must not hide the batches that did arrive.
        self.positions.end = self.positions.end.min(self.fed);
        self.feed(&[], found);
        if self.lost.is_some() || !self.offsets.is_empty() {
            let (position, kind) =
                (self.positions.start, FormatErrorKind::Truncated { needed: 1, have: 0 });
            let why = FormatError::new(position, "batch_header", kind);
            let lost = self.lost.unwrap_or(Lost { offsets: self.offsets.clone(), position, why });
            found(Found::Lost(Lost { offsets: lost.offsets.start..self.offsets.end, ..lost }));
        }
    }

    /// Walks through `bytes`, which end at position `end`. Returns how many bytes the next step needs;
    /// 0 if there is none.
    fn run(&mut self, bytes: &[u8], end: u64, found: &mut impl FnMut(Found)) -> usize {
        while !self.offsets.is_empty() && !self.positions.is_empty() {
            let at = self.positions.start;
            let window = &bytes[bytes.len() - end.saturating_sub(at) as usize..];
            let header_len = (self.positions.end - at).min(BATCH_HEADER_LEN as u64) as usize;
            if window.len() < header_len {
                return header_len;
            }
            let header = BatchHeader::parse(window).map_err(|why| why.inside(at));
            let why = match header.and_then(|_| self.check(window)) {
                Ok(Err(need)) => return need,
                Ok(Ok(header)) => {
                    if let Some(lost) = self.lost.take() {
                        let offsets = lost.offsets.start..header.base_offset;
                        found(Found::Lost(Lost { offsets, ..lost }));
                    }
                    found(Found::Batch(header, at));
                    self.positions.start += header.batch_length;
                    self.offsets.start += u64::from(header.message_count);
                    continue;
                }
                Err(why) => why,
            };
            match self.after_damage(header.ok(), window) {
                Ok(place) => {
                    let offsets = self.offsets.clone();
                    self.lost.get_or_insert(Lost { offsets, position: at, why });
                    (self.positions.start, self.offsets.start) = place;
                }
                Err(need) => return need,
            }
        }
        0
    }

    /// The header of the verified batch at the start of `window`, or the bytes needed to tell.
    fn check(&self, window: &[u8]) -> Result<Result<BatchHeader, usize>, FormatError> {
        let Range { start, end } = self.positions;
        let expect = Expect {
            partition_id: Some(self.partition_id),
            next_offset: Some(self.offsets.start),
            after_timestamp: None,
            time_may_go_back: true,
        };
        match Scan::new(start, end, u64::MAX, expect).next(window) {
            Step::Batch { batch, .. } => {
                let (found, max) =
                    (batch.header().end_offset().unwrap_or(u64::MAX), self.offsets.end);
                let kind = FormatErrorKind::OutOfRange { found, min: self.offsets.start, max };
                let beyond = FormatError::new(start, "message_count", kind);
                (found <= max).then_some(Ok(*batch.header())).ok_or(beyond)
            }
            Step::NeedBytes { len } => Ok(Err(len as usize)),
            Step::Torn { why, .. } | Step::Corrupt { why, .. } => Err(why),
            Step::End { .. } => unreachable!("a header was parsed"),
        }
    }

    /// Where to continue after the damaged batch at the start of `window`, or the bytes needed to tell.
    fn after_damage(&self, header: Option<BatchHeader>, window: &[u8]) -> Result<Place, usize> {
        let at = self.positions.start;
        let first = self.lost.as_ref().map_or(self.offsets.start, |lost| lost.offsets.start);
        let is_plausible = |&(position, offset): &Place| {
            position < self.positions.end && first < offset && offset < self.offsets.end
        };
        let later = self.hints.partition_point(|hint| hint.position <= at);
        let hints = self.hints[later..].iter().map(|hint| (hint.position, hint.base_offset));
        let hinted = hints.filter(|hint| hint.0 > at).find(is_plausible);
        let goal = hinted.unwrap_or((self.positions.end, self.offsets.end));
        let header = header.filter(|header| header.base_offset == self.offsets.start);
        let stated = header.and_then(|h| Some((at + h.batch_length, h.end_offset()?)));
        let is_last = stated.is_some_and(|stated| stated.0 == goal.0);
        let stated = stated.filter(|stated| is_plausible(stated) && stated.0 < goal.0);
        let fallback = stated.or(hinted).unwrap_or((self.positions.end, self.offsets.start));
        if is_last {
            return Ok(fallback);
        }
        let len = (goal.0 - at).min(SEARCH_BYTES) as usize;
        // A payload may contain a batch, so it is not searched while the header's length may be right.
        if let Some(stated) = stated {
            let need = (stated.0 - at) as usize + BATCH_HEADER_LEN;
            if need > len || self.after(window.get(..need).ok_or(need)?, stated).is_some() {
                return Ok(stated);
            }
        }
        Ok(self.search(window.get(..len).ok_or(len)?, goal).unwrap_or(fallback))
    }

    /// The first batch after the sound messages of the damaged one, from which a chain of headers leads to
    /// `goal`.
    fn search(&self, window: &[u8], goal: Place) -> Option<Place> {
        let after_frame = |at: &usize| Some(at + Frame::whole(window.get(*at..)?)?.bytes().len());
        let mut from = successors(Some(BATCH_HEADER_LEN), after_frame).last()?;
        for _ in 0..CANDIDATES_MAX {
            from += next_header(window.get(from..)?)?;
            let offset = BatchHeader::parse(&window[from..]).ok()?.base_offset;
            let candidate = (self.positions.start + from as u64, offset);
            if offset < goal.1
                && may_follow(self.offsets.start, from as u64, offset)
                && successors(Some(candidate), |place| self.after(window, *place))
                    .any(|place| place == goal)
            {
                return Some(candidate);
            }
            from += 1;
        }
        None
    }

    /// Where the batch at `place` ends, if `window` holds a header there that states that place.
    fn after(&self, window: &[u8], (position, offset): Place) -> Option<Place> {
        let at = usize::try_from(position - self.positions.start).ok()?;
        let header = BatchHeader::parse(window.get(at..)?).ok()?;
        let fits = header.partition_id == self.partition_id && header.base_offset == offset;
        Some((position.checked_add(header.batch_length)?, header.end_offset()?)).filter(|_| fits)
    }
}

/// Checksum, index and damage of a whole segment.
pub struct Summary {
    walk: Option<Walk>,
    checksum: Xxh3Stream,
    /// The bytes that were fed.
    pub bytes: u64,
    /// Entries of verified batches: one per 64 KiB, and one after each damage.
    pub index: Vec<IndexEntry>,
    /// The highest timestamp of a verified batch.
    pub last_timestamp: u64,
    /// A batch is older than an earlier one.
    pub time_goes_back: bool,
    /// The first damage.
    pub lost: Option<Lost>,
    /// The number of messages that cannot be read.
    pub lost_messages: u64,
    is_after_damage: bool,
    /// The positions of the entries that follow damage, ascending.
    resumed: Vec<u64>,
    sound_end: u64,
}

impl Summary {
    /// Of what `walk` covers.
    pub fn new(walk: Walk) -> Self {
        Summary {
            walk: Some(walk),
            checksum: Xxh3Stream::default(),
            bytes: 0,
            index: Vec::new(),
            last_timestamp: 0,
            time_goes_back: false,
            lost: None,
            lost_messages: 0,
            is_after_damage: false,
            resumed: Vec::new(),
            sound_end: 0,
        }
    }

    /// Takes the next bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.bytes += bytes.len() as u64;
        if let Some(mut walk) = self.walk.take() {
            walk.feed(bytes, &mut |found| self.note(found));
            self.walk = Some(walk);
        }
    }

    /// Ends the walk, and returns the checksum of the bytes.
    pub fn finish(&mut self) -> u64 {
        if let Some(walk) = self.walk.take() {
            walk.finish(&mut |found| self.note(found));
        }
        self.checksum.finish()
    }

    /// The offset after the last verified batch; 0 if there is none.
    pub fn sound_end(&self) -> u64 {
        self.sound_end
    }

    /// True if `stored` is the index, except for entries after damage, which it may predate.
    pub fn confirms(&self, stored: &[IndexEntry]) -> bool {
        let mut stored = stored.iter().peekable();
        let is_explained = |entry: &IndexEntry| {
            stored.next_if_eq(&entry).is_some()
                || self.resumed.binary_search(&entry.position).is_ok()
        };
        self.index.iter().all(is_explained) && stored.next().is_none()
    }

    fn note(&mut self, found: Found) {
        match found {
            Found::Batch(
                BatchHeader { base_offset, base_timestamp, message_count, .. },
                position,
            ) => {
                self.sound_end = base_offset + u64::from(message_count);
                let is_due = |last: &IndexEntry| position / INDEX_STEP > last.position / INDEX_STEP;
                self.resumed.extend(self.is_after_damage.then_some(position));
                if std::mem::take(&mut self.is_after_damage) || self.index.last().is_none_or(is_due)
                {
                    self.index.push(IndexEntry { base_offset, base_timestamp, position });
                }
                self.time_goes_back |= base_timestamp < self.last_timestamp;
                self.last_timestamp = self.last_timestamp.max(base_timestamp);
            }
            Found::Lost(lost) => {
                self.lost_messages += lost.offsets.end - lost.offsets.start;
                self.lost.get_or_insert(lost);
                self.is_after_damage = true;
            }
        }
    }
}
