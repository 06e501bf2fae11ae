//! Reads a journal while an engine writes it, one group (the records of one write) at a time. Only
//! one read window is in memory.
//!
//! An engine overwrites a group only after its batches are in their segments and the `start`
//! position in the file header has moved past it. A reader that has fallen that far behind
//! therefore continues at `start`, and finds the batches that it missed in the segments.

use corelog_format::layout::journal_group as group;
use corelog_format::{Batch, JOURNAL_RING_AT, JournalHead};
use corelog_io::BLOCK;

use super::directory::report_lost_records;
use super::file::{FileHeaderState, Journal, read_file_header};
use crate::failure::Failure;
use crate::scan::visit::BatchLocation;
use crate::session::Session;
use crate::source::discover::Segment;
use crate::source::mmap::AccessPattern;
use crate::source::{AccessOptions, Source};

/// A longer record group (the records of one journal write) counts as damage. An engine writes at
/// most 512 KiB per group.
const RECORD_GROUP_BYTES_MAX: u64 = 64 << 20;
/// Read-ahead begins after this many bytes, so that a quiet journal costs only small reads.
const BYTES_BEFORE_READ_AHEAD: u64 = 32 << 10;

/// A verified journal record.
pub(crate) struct VerifiedRecord<'a> {
    /// The position of the record's group, for [`JournalFollower::rewind`].
    pub(crate) group_position: u64,
    pub(crate) incarnation: u64,
    pub(crate) location: BatchLocation<'a>,
    pub(crate) batch: Batch<'a>,
}

/// The callback for each record.
pub(crate) type OnRecord<'f> =
    dyn FnMut(&mut Session, VerifiedRecord<'_>) -> Result<(), Failure> + 'f;

/// A cursor that reads one journal file as it grows.
pub(crate) struct JournalFollower {
    file: Segment,
    source: Source,
    /// The position of the next group.
    next_group_position: u64,
    /// The position of the oldest group that the engine still keeps.
    oldest_group_position: u64,
    /// The position up to which the journal was synced. An invalid group below it is damage. An
    /// invalid group at or above it marks the current end of the journal.
    synced_position: u64,
    is_file_header_unusable: bool,
    was_loss_reported: bool,
}

impl JournalFollower {
    /// Opens the journal at its oldest group. `access` must not map files.
    pub(crate) fn open(file: Segment, access: AccessOptions) -> Result<JournalFollower, Failure> {
        let source = file.open(access)?;
        source.bypass_page_cache();
        // The synced position in the file header lags behind the real one, and stays behind after a
        // crash. If no engine is running, get the real position by scanning the journal.
        let synced =
            if source.is_in_use() { 0 } else { Journal::read(&file, access)?.ring.synced_position };
        Ok(JournalFollower {
            file,
            source,
            next_group_position: 0,
            oldest_group_position: 0,
            synced_position: synced,
            is_file_header_unusable: false,
            was_loss_reported: false,
        })
    }

    /// Whether the open file is still at its path. False once a restarted engine has replayed and
    /// removed it.
    pub(crate) fn is_file_still_at_path(&self) -> bool {
        self.source.is_same_file_as(&self.file.path)
    }

    /// The position of the oldest group that can still be read.
    pub(crate) fn oldest_group_position(&self) -> u64 {
        self.oldest_group_position
    }

    /// The position of the next group.
    pub(crate) fn next_group_position(&self) -> u64 {
        self.next_group_position.max(self.oldest_group_position)
    }

    /// Moves back to the record group at `position`, if the read position is already past it.
    pub(crate) fn rewind(&mut self, position: u64) {
        self.next_group_position = self.next_group_position.min(position);
    }

    /// Returns the journal's current end position, reading only the newest record groups. The read
    /// position does not change.
    pub(crate) fn find_end_position(&mut self, session: &mut Session) -> Result<u64, Failure> {
        let Some(head) = self.reread_file_header(session)? else { return Ok(0) };
        let position = std::mem::replace(&mut self.next_group_position, head.synced);
        self.read_groups_and_check_for_more(session, head.start + head.size, &mut |_, _| Ok(()))?;
        Ok(std::mem::replace(&mut self.next_group_position, position))
    }

    /// Calls `on` with the records of the groups that begin below `position_limit`. Returns whether
    /// more groups may be readable without waiting.
    pub(crate) fn read_groups_and_check_for_more(
        &mut self,
        session: &mut Session,
        position_limit: u64,
        on: &mut OnRecord<'_>,
    ) -> Result<bool, Failure> {
        let Some(head) = self.reread_file_header(session)? else { return Ok(false) };
        self.next_group_position = self.next_group_position();
        let began = self.next_group_position;
        let mut is_in_damage = false;
        while self.next_group_position < position_limit
            && !(head.is_closed && self.next_group_position >= head.synced)
        {
            let position = self.next_group_position;
            let is_synced = self.next_group_position < self.synced_position;
            if position - began >= BYTES_BEFORE_READ_AHEAD {
                self.source.set_pattern(AccessPattern::Sequential);
            }
            let found = read_group(&mut self.source, &self.file, &head, position)?;
            let is_intact = found.as_ref().is_some_and(|it| it.is_intact);
            if !is_intact && !is_synced {
                break;
            }
            let group_end = found.as_ref().map_or(position + BLOCK as u64, |it| it.end_position);
            self.next_group_position =
                if found.is_some() { head.next_group(group_end) } else { group_end };
            found.into_iter().flat_map(|it| it.records).try_for_each(|it| on(session, it))?;
            // The ring may have grown since the file header was read, which extends this lap.
            if self.next_group_position.is_multiple_of(head.size)
                && let Some(now) = self.reread_file_header(session)?
                && now.size != head.size
                && now.start <= position
            {
                self.next_group_position = now.next_group(group_end);
                return Ok(true);
            }
            if !is_intact && !is_in_damage {
                // The engine may have reused this group's space since the file header was read. The
                // invalid bytes are then not damage.
                if self.reread_file_header(session)?.is_none_or(|now| now.start > position) {
                    return Ok(true);
                }
                self.report_lost_records_once(session)?;
            }
            is_in_damage = !is_intact;
        }
        // This frees the read buffer.
        self.source.refresh_len_and_discard_buffer()?;
        Ok(self.next_group_position >= position_limit)
    }

    /// Returns `None` while the file is being created, or if its header is unusable.
    fn reread_file_header(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<JournalHead>, Failure> {
        if self.is_file_header_unusable {
            return Ok(None);
        }
        self.source.set_pattern(AccessPattern::Sparse);
        // Try twice, because the first read may race with the engine's initial write of the file
        // header.
        for _ in 0..2 {
            self.source.refresh_len_and_discard_buffer()?;
            match read_file_header(&self.file, &mut self.source)? {
                FileHeaderState::Valid(head) => {
                    (self.oldest_group_position, self.synced_position) =
                        (head.start, self.synced_position.max(head.synced));
                    return Ok(Some(head));
                }
                FileHeaderState::Blank => return Ok(None),
                FileHeaderState::Unusable(_) => {}
            }
        }
        self.is_file_header_unusable = true;
        self.report_lost_records_once(session).map(|()| None)
    }

    fn report_lost_records_once(&mut self, session: &mut Session) -> Result<(), Failure> {
        match std::mem::replace(&mut self.was_loss_reported, true) {
            true => Ok(()),
            false => report_lost_records(session, &self.file.path),
        }
    }
}

/// The records of one journal write, whose group header is intact.
struct RecordGroup<'a> {
    /// The records that verify.
    records: Vec<VerifiedRecord<'a>>,
    is_intact: bool,
    end_position: u64,
}

/// Reads the group at `position`.
fn read_group<'a>(
    source: &'a mut Source,
    file: &'a Segment,
    head: &JournalHead,
    position: u64,
) -> Result<Option<RecordGroup<'a>>, Failure> {
    let byte = JOURNAL_RING_AT + position % head.size;
    let header = head.parse_group(position, source.read_window(byte, group::LEN as u64)?);
    let Some((len, _)) = header.filter(|(len, _)| *len <= RECORD_GROUP_BYTES_MAX) else {
        return Ok(None);
    };
    let Some(bytes) = source.read_window(byte, len)?.get(..len as usize) else { return Ok(None) };
    let mut records = Vec::new();
    let mut is_intact = true;
    let mut done = group::LEN;
    for (record, batch) in head.group_records(position, len, bytes) {
        let incarnation = record.incarnation;
        let batch_byte = byte + record.batch.start as u64;
        let at = BatchLocation {
            journal_record_incarnation: Some(incarnation),
            ..BatchLocation::in_segment(file, batch_byte)
        };
        records.extend(batch.map(|batch| VerifiedRecord {
            group_position: position,
            incarnation,
            location: at,
            batch,
        }));
        is_intact &= record.is_intact;
        done = record.batch.end;
    }
    is_intact &= done == bytes.len();
    Ok(Some(RecordGroup { records, is_intact, end_position: position + len }))
}
