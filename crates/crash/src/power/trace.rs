//! A trace of a device's writes, completions and flushes, in order. It determines what a power cut
//! at any moment may leave.

use bytes::Bytes;

/// An event at the device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceEntry {
    /// A write of `bytes` at position `device_position` was submitted.
    Write {
        /// The byte position on the device.
        device_position: u64,
        /// The data written.
        bytes: Bytes,
    },
    /// A write completed. Only flushes after this entry cover it.
    WriteCompleted {
        /// The index of the write's entry.
        write_entry_index: usize,
    },
    /// A flush was submitted and completed.
    Flush,
}

/// All events at a device since it was attached.
#[derive(Debug, Clone, Default)]
pub struct DeviceTrace {
    entries: Vec<TraceEntry>,
    bytes_written: u64,
}

impl DeviceTrace {
    /// Adds an entry and returns its index.
    pub fn push(&mut self, entry: TraceEntry) -> usize {
        if let TraceEntry::Write { bytes, .. } = &entry {
            self.bytes_written += bytes.len() as u64;
        }
        self.entries.push(entry);
        self.entries.len() - 1
    }

    /// Returns all entries. A position in the trace is the number of entries before it.
    pub fn entries(&self) -> &[TraceEntry] {
        &self.entries
    }

    /// Returns the total number of bytes written.
    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// Returns the writes submitted before `position`, each with its completion state at that
    /// point.
    pub fn writes_before(&self, position: usize) -> Vec<TracedWrite<'_>> {
        let mut writes: Vec<TracedWrite<'_>> = Vec::new();
        let mut number_of = vec![usize::MAX; position];
        for (number, entry) in self.entries[..position].iter().enumerate() {
            match entry {
                TraceEntry::Write { device_position: at, bytes } => {
                    number_of[number] = writes.len();
                    writes.push(TracedWrite {
                        device_position: *at,
                        bytes,
                        submission_trace_index: number,
                        completion_trace_index: None,
                    });
                }
                TraceEntry::WriteCompleted { write_entry_index: write } => {
                    writes[number_of[*write]].completion_trace_index = Some(number)
                }
                TraceEntry::Flush => {}
            }
        }
        writes
    }

    /// Returns the index of the last flush before `position`, skipping the latest
    /// `ignored_flushes`.
    pub fn last_unignored_flush_index(
        &self,
        position: usize,
        ignored_flushes: usize,
    ) -> Option<usize> {
        self.flushes_before(position).rev().nth(ignored_flushes)
    }

    /// Returns the number of writes before `position` that no flush covers.
    pub fn count_unflushed_before(&self, position: usize, ignored_flushes: usize) -> usize {
        let flushed = self.last_unignored_flush_index(position, ignored_flushes);
        self.writes_before(position).iter().filter(|write| !write.is_flushed_by(flushed)).count()
    }

    /// Returns the indices of the flushes before `position`.
    pub fn flushes_before(&self, position: usize) -> impl DoubleEndedIterator<Item = usize> {
        let entries = self.entries[..position].iter().enumerate();
        entries.filter(|(_, entry)| matches!(entry, TraceEntry::Flush)).map(|(number, _)| number)
    }
}

/// A write, with the trace indices of its submission and completion.
#[derive(Debug, Clone, Copy)]
pub struct TracedWrite<'a> {
    /// The byte position on the device.
    pub device_position: u64,
    /// The data written.
    pub bytes: &'a Bytes,
    /// The index of the write's submission entry.
    pub submission_trace_index: usize,
    /// The index of the write's completion entry, or `None` if it was still in flight.
    pub completion_trace_index: Option<usize>,
}

impl TracedWrite<'_> {
    /// Whether this write completed before the flush at `flush_index` in the trace.
    pub fn is_flushed_by(&self, flush_index: Option<usize>) -> bool {
        self.completion_trace_index.is_some() && self.completion_trace_index < flush_index
    }
}
