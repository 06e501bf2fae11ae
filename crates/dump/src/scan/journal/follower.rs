//! Reads a journal while an engine writes it, one group (the records of one write) at a time. Only
//! one read window is in memory.
//!
//! An engine overwrites a group only after its batches are in their segments and the `start`
//! position in the file header has moved past it. A reader that has fallen that far behind
//! therefore continues at `start`, and finds the batches that it missed in the segments.

use corelog_format::layout::journal_group as group;
use corelog_format::{Batch, JOURNAL_RING_AT, JournalHead};
use corelog_io::BLOCK;

use super::file::{HeadState, Journal, read_head};
use super::directory::report_loss;
use crate::failure::Failure;
use crate::scan::visit::BatchLocation;
use crate::session::Session;
use crate::source::discover::Segment;
use crate::source::mmap::AccessPattern;
use crate::source::{AccessOptions, Source};

/// A longer record group (the records of one journal write) counts as damage. An engine writes at
/// most 512 KiB per group.
const GROUP_BYTES_MAX: u64 = 64 << 20;
/// Read-ahead begins after this many bytes, so that a quiet journal costs only small reads.
const READ_AHEAD_AFTER: u64 = 32 << 10;

/// A verified journal record.
pub(crate) struct Record<'a> {
    /// The position of the record's group, for [`JournalFeed::rewind`].
    pub(crate) group: u64,
    pub(crate) incarnation: u64,
    pub(crate) at: BatchLocation<'a>,
    pub(crate) batch: Batch<'a>,
}

/// The callback for each record.
pub(crate) type OnRecord<'f> = dyn FnMut(&mut Session, Record<'_>) -> Result<(), Failure> + 'f;

/// A cursor that reads one journal file as it grows.
pub(crate) struct JournalFeed {
    file: Segment,
    source: Source,
    /// The position of the next group.
    position: u64,
    /// The position of the oldest group that the engine still keeps.
    start: u64,
    /// The position up to which the journal was synced. An invalid group below it is damage. An
    /// invalid group at or above it marks the current end of the journal.
    synced: u64,
    has_lost_head: bool,
    was_loss_reported: bool,
}

impl JournalFeed {
    /// Opens the journal at its oldest group. `access` must not map files.
    pub(crate) fn open(file: Segment, access: AccessOptions) -> Result<JournalFeed, Failure> {
        let source = file.open(access)?;
        source.bypass_page_cache();
        // The synced position in the file header lags behind the real one, and stays behind after a
        // crash. If no engine is running, get the real position by scanning the journal.
        let synced = if source.is_live() { 0 } else { Journal::read(&file, access)?.ring.synced };
        let (has_lost_head, was_loss_reported) = (false, false);
        Ok(JournalFeed {
            file,
            source,
            position: 0,
            start: 0,
            synced,
            has_lost_head,
            was_loss_reported,
        })
    }

    /// Whether the open file is still at its path. False once a restarted engine has replayed and
    /// removed it.
    pub(crate) fn is_current(&self) -> bool {
        self.source.is_at(&self.file.path)
    }

    /// The position of the oldest group that can still be read.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    /// The position of the next group.
    pub(crate) fn position(&self) -> u64 {
        self.position.max(self.start)
    }

    /// Moves back to the record group at `position`, if the read position is already past it.
    pub(crate) fn rewind(&mut self, position: u64) {
        self.position = self.position.min(position);
    }

    /// Returns the journal's current end position, reading only the newest record groups. The read
    /// position does not change.
    pub(crate) fn end(&mut self, session: &mut Session) -> Result<u64, Failure> {
        let Some(head) = self.head(session)? else { return Ok(0) };
        let position = std::mem::replace(&mut self.position, head.synced);
        self.read_to(session, head.start + head.size, &mut |_, _| Ok(()))?;
        Ok(std::mem::replace(&mut self.position, position))
    }

    /// Calls `on` with the records of the groups that begin below `limit`. Returns whether more
    /// groups may be readable without waiting.
    pub(crate) fn read_to(
        &mut self,
        session: &mut Session,
        limit: u64,
        on: &mut OnRecord<'_>,
    ) -> Result<bool, Failure> {
        let Some(head) = self.head(session)? else { return Ok(false) };
        self.position = self.position();
        let (began, mut is_in_damage) = (self.position, false);
        while self.position < limit && !(head.is_closed && self.position >= head.synced) {
            let (position, is_synced) = (self.position, self.position < self.synced);
            if position - began >= READ_AHEAD_AFTER {
                self.source.set_pattern(AccessPattern::Sequential);
            }
            let found = read_group(&mut self.source, &self.file, &head, position)?;
            let is_intact = found.as_ref().is_some_and(|it| it.is_intact);
            if !is_intact && !is_synced {
                break;
            }
            self.position = found.as_ref().map_or(position + BLOCK as u64, |it| it.next);
            found.into_iter().flat_map(|it| it.records).try_for_each(|it| on(session, it))?;
            if !is_intact && !is_in_damage {
                // The engine may have reused this group's space since the file header was read. The
                // invalid bytes are then not damage.
                if self.head(session)?.is_none_or(|now| now.start > position) {
                    return Ok(true);
                }
                self.report_loss(session)?;
            }
            is_in_damage = !is_intact;
        }
        // This frees the read buffer.
        self.source.refresh()?;
        Ok(self.position >= limit)
    }

    /// Returns `None` while the file is being created, or if its header is unusable.
    fn head(&mut self, session: &mut Session) -> Result<Option<JournalHead>, Failure> {
        if self.has_lost_head {
            return Ok(None);
        }
        self.source.set_pattern(AccessPattern::Sparse);
        // Try twice, because the first read may race with the engine's initial write of the file
        // header.
        for _ in 0..2 {
            self.source.refresh()?;
            match read_head(&self.file, &mut self.source)? {
                HeadState::Valid(head) => {
                    (self.start, self.synced) = (head.start, self.synced.max(head.synced));
                    return Ok(Some(head));
                }
                HeadState::Blank => return Ok(None),
                HeadState::Lost(_) => {}
            }
        }
        self.has_lost_head = true;
        self.report_loss(session).map(|()| None)
    }

    fn report_loss(&mut self, session: &mut Session) -> Result<(), Failure> {
        match std::mem::replace(&mut self.was_loss_reported, true) {
            true => Ok(()),
            false => report_loss(session, &self.file.path),
        }
    }
}

/// The records of one journal write, whose group header is intact.
struct Group<'a> {
    /// The records that verify.
    records: Vec<Record<'a>>,
    is_intact: bool,
    /// The position of the next group.
    next: u64,
}

/// Reads the group at `position`.
fn read_group<'a>(
    source: &'a mut Source,
    file: &'a Segment,
    head: &JournalHead,
    position: u64,
) -> Result<Option<Group<'a>>, Failure> {
    let byte = JOURNAL_RING_AT + position % head.size;
    let header = head.parse_group(position, source.window(byte, group::LEN as u64)?);
    let Some((len, _)) = header.filter(|(len, _)| *len <= GROUP_BYTES_MAX) else { return Ok(None) };
    let Some(bytes) = source.window(byte, len)?.get(..len as usize) else { return Ok(None) };
    let (mut records, mut is_intact, mut done) = (Vec::new(), true, group::LEN);
    for (record, batch) in head.group_records(position, len, bytes) {
        let (incarnation, batch_byte) = (record.incarnation, byte + record.batch.start as u64);
        let at = BatchLocation {
            journal: Some(incarnation),
            ..BatchLocation::in_segment(file, batch_byte)
        };
        records.extend(batch.map(|batch| Record { group: position, incarnation, at, batch }));
        is_intact &= record.is_intact;
        done = record.batch.end;
    }
    is_intact &= done == bytes.len();
    Ok(Some(Group { records, is_intact, next: head.next_group(position + len) }))
}
