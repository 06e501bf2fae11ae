//! `--tail`: the newest selected messages, oldest first.
//!
//! The batches are found newest first and copied onto a stack, which moves to a temporary file when
//! it becomes large. They are printed from these copies, so the output is complete even if
//! retention deletes their segments while a slow reader consumes it.

use std::collections::HashMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use corelog_format::UnverifiedBatch;
use tempfile::SpooledTempFile;

use crate::failure::Failure;
use crate::output::render;
use crate::output::topic_names::TopicNames;
use crate::scan::merge_newest_first::visit_newest_first;
use crate::scan::select::Selection;
use crate::scan::visible_start::report_if_all_are_empty;
use crate::scan::visit::{BatchLocation, OnBatch, Order, for_each_batch};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;
use crate::source::input::{temporary_copy_error, temporary_dir_and_is_user_chosen};

/// The stack of copied batches stays in memory up to this size, and then moves to a temporary file.
const SPILL_TO_DISK_BYTES: usize = 8 << 20;

/// The fields that follow each batch on the stack: its length, its index in `source_files`, its
/// file position and its first selected offset.
type SpooledBatchTrailer = [[u8; 8]; 4];

/// Visits the batches of `selection` in `order`, and applies its `--tail`.
pub(crate) fn visit_selection(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    order: Order,
    on: &mut OnBatch<'_>,
) -> Result<(), Failure> {
    let mut is_empty = true;
    let on: &mut OnBatch<'_> = &mut |session, at, batch| {
        is_empty &= batch.header().end_offset().is_some_and(|end| end <= at.start_offset);
        on(session, at, batch)
    };
    match (selection.last_messages_count, order) {
        (Some(count), _) => NewestBatches::collect(session, partitions, selection, count)?
            .for_each_oldest_first(session, on)?,
        (None, Order::Forwards) => for_each_batch(session, partitions, selection, order, on)?,
        (None, Order::Backwards) => visit_newest_first(session, partitions, selection, on)?,
    }
    if is_empty { report_if_all_are_empty(session, partitions) } else { Ok(()) }
}

/// Copies of the batches that hold the newest messages.
struct NewestBatches<'a> {
    batch_stack: SpooledTempFile,
    stack_bytes: u64,
    source_files: Vec<BatchSourceFile<'a>>,
}

/// The file and the partition that a batch came from.
struct BatchSourceFile<'a> {
    path: PathBuf,
    journal_record_incarnation: Option<u64>,
    names: Option<&'a TopicNames>,
}

impl<'a> NewestBatches<'a> {
    /// Finds the last `count` messages.
    fn collect(
        session: &mut Session,
        partitions: &'a [Partition],
        selection: &Selection,
        mut count: u64,
    ) -> Result<NewestBatches<'a>, Failure> {
        let (dir, _) = temporary_dir_and_is_user_chosen();
        let stack = SpooledTempFile::new_in(SPILL_TO_DISK_BYTES, &dir);
        let mut last =
            NewestBatches { batch_stack: stack, stack_bytes: 0, source_files: Vec::new() };
        if count == 0 {
            return Ok(last);
        }
        let mut origin_indexes = HashMap::new();
        visit_newest_first(session, partitions, selection, &mut |_, at, batch| {
            let header = batch.header();
            let selected = || selection.messages(&batch, at.start_offset);
            let excess = (selected().count() as u64).saturating_sub(count);
            let mut wanted = selected().skip(excess as usize);
            let Some(first) = wanted.next() else {
                return Ok(Flow::Continue);
            };
            count -= 1 + wanted.count() as u64;
            let origin = *origin_indexes
                .entry((at.path.to_owned(), at.journal_record_incarnation))
                .or_insert_with(|| {
                    let names = partitions
                        .iter()
                        .map(|it| it.names.as_deref())
                        .find(|it| *it == at.names)
                        .flatten();
                    last.source_files.push(BatchSourceFile {
                        path: at.path.to_owned(),
                        journal_record_incarnation: at.journal_record_incarnation,
                        names,
                    });
                    last.source_files.len() as u64 - 1
                });
            let trailer =
                [header.batch_length, origin, at.position, render::message_offset(header, &first)];
            let pushed = last.push(batch.bytes(), trailer.map(u64::to_le_bytes));
            pushed.map_err(|error| temporary_copy_error(Path::new("--tail"), &dir, &error))?;
            Ok(if count == 0 { Flow::Stop } else { Flow::Continue })
        })?;
        Ok(last)
    }

    /// Calls `on` with each batch, oldest first.
    fn for_each_oldest_first(
        mut self,
        session: &mut Session,
        on: &mut OnBatch<'_>,
    ) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        let mut flow = Flow::Continue;
        let failed = |error| {
            Failure::io(&temporary_dir_and_is_user_chosen().0, "read a temporary copy")(error)
        };
        while self.stack_bytes > 0 && flow == Flow::Continue {
            let mut trailer = SpooledBatchTrailer::default();
            self.pop(trailer.as_flattened_mut()).map_err(failed)?;
            let [len, origin, position, start_offset] = trailer.map(u64::from_le_bytes);
            bytes.resize(len as usize, 0);
            self.pop(&mut bytes).map_err(failed)?;
            let batch = UnverifiedBatch::split_first(&bytes).and_then(|(it, _)| it.verify_stored());
            let batch = batch.map_err(|why| failed(io::Error::other(why)))?;
            let BatchSourceFile { ref path, journal_record_incarnation, names } =
                self.source_files[origin as usize];
            let at =
                BatchLocation { path, position, journal_record_incarnation, names, start_offset };
            flow = on(session, at, batch)?;
        }
        Ok(())
    }

    fn push(&mut self, batch: &[u8], trailer: SpooledBatchTrailer) -> io::Result<()> {
        self.stack_bytes += (batch.len() + size_of::<SpooledBatchTrailer>()) as u64;
        self.batch_stack.write_all(batch)?;
        self.batch_stack.write_all(trailer.as_flattened())
    }

    fn pop(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.stack_bytes -= into.len() as u64;
        self.batch_stack.seek(SeekFrom::Start(self.stack_bytes))?;
        self.batch_stack.read_exact(into)
    }
}
