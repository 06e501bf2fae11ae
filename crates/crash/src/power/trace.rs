//! What a device was asked and what it answered, in order: enough to say of any moment what a power
//! cut there may leave.

use bytes::Bytes;

/// One thing that happened at the device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceEntry {
    /// A write was asked for: `bytes` at position `at`.
    Write {
        /// Byte on the device.
        at: u64,
        /// What was written.
        bytes: Bytes,
    },
    /// The write that is entry `write` was answered. A flush covers it only from here on.
    Completed {
        /// Number of the entry of the write.
        write: usize,
    },
    /// A flush was asked for, done and answered.
    Flush,
}

/// The life of a device, from the moment it was attached.
#[derive(Debug, Clone, Default)]
pub struct DeviceTrace {
    entries: Vec<TraceEntry>,
    bytes: u64,
}

impl DeviceTrace {
    /// Adds an entry and returns its number.
    pub fn push(&mut self, entry: TraceEntry) -> usize {
        if let TraceEntry::Write { bytes, .. } = &entry {
            self.bytes += bytes.len() as u64;
        }
        self.entries.push(entry);
        self.entries.len() - 1
    }

    /// All entries. A place in the journal is the number of entries before it.
    pub fn entries(&self) -> &[TraceEntry] {
        &self.entries
    }

    /// Bytes of all writes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The writes that were asked for before place `place`, as they stood there.
    pub fn writes_before(&self, position: usize) -> Vec<Write<'_>> {
        let mut writes: Vec<Write<'_>> = Vec::new();
        let mut number_of = vec![usize::MAX; position];
        for (number, entry) in self.entries[..position].iter().enumerate() {
            match entry {
                TraceEntry::Write { at, bytes } => {
                    number_of[number] = writes.len();
                    writes.push(Write { at: *at, bytes, submitted: number, completed: None });
                }
                TraceEntry::Completed { write } => {
                    writes[number_of[*write]].completed = Some(number)
                }
                TraceEntry::Flush => {}
            }
        }
        writes
    }

    /// The last flush before `place`, or the one `lies` before that.
    pub fn last_effective_flush(&self, position: usize, ignored_flushes: usize) -> Option<usize> {
        self.flushes_before(position).rev().nth(ignored_flushes)
    }

    /// How many writes before `place` are loose: no flush covers them.
    pub fn count_unflushed_before(&self, position: usize, ignored_flushes: usize) -> usize {
        let flushed = self.last_effective_flush(position, ignored_flushes);
        self.writes_before(position).iter().filter(|write| !write.is_flushed_by(flushed)).count()
    }

    /// Numbers of the flushes before `place`.
    pub fn flushes_before(&self, position: usize) -> impl DoubleEndedIterator<Item = usize> {
        let entries = self.entries[..position].iter().enumerate();
        entries.filter(|(_, entry)| matches!(entry, TraceEntry::Flush)).map(|(number, _)| number)
    }
}

/// A write, and the entries between which the device carried it out.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// Byte on the device.
    pub at: u64,
    /// What was written.
    pub bytes: &'a Bytes,
    /// Number of its entry.
    pub submitted: usize,
    /// Number of the entry that answers it; `None`: it was in flight.
    pub completed: Option<usize>,
}

impl Write<'_> {
    /// Whether the flush that is entry `flushed`, or one before it, covers this write.
    pub fn is_flushed_by(&self, flushed: Option<usize>) -> bool {
        self.completed.is_some() && self.completed < flushed
    }
}
