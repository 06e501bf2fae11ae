//! `show`: prints the selected batches or messages, one per line, as they are read.

pub(crate) mod args;
pub(crate) mod last_messages;

use corelog_format::{Batch, Frame};
use regex::bytes::Regex;

use self::last_messages::visit_oldest_first;
use crate::failure::Failure;
use crate::output::json::ListWriter;
use crate::output::render;
use crate::output::rows::{self, RowFormat};
use crate::scan::merge_newest_first::visit_newest_first;
use crate::scan::select::Selection;
use crate::scan::visit::{BatchLocation, OnBatch, Order};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;

/// Prints the selected batches or messages as lines, and applies `--skip` and `--limit`.
#[derive(Debug)]
pub(crate) struct RowPrinter {
    pub(crate) selection: Selection,
    pub(crate) format: RowFormat<'static>,
    pub(crate) order: Order,
    /// The number of lines that remain to be skipped.
    pub(crate) rows_to_skip: u64,
    /// The number of lines that may still be printed.
    pub(crate) rows_remaining: u64,
    /// The open JSON list, if the lines are printed as its items.
    pub(crate) json_list: Option<ListWriter>,
    /// Whether `--payload` was given, which replaces the excerpts of `--grep`.
    pub(crate) has_payload_option: bool,
}

/// Prints the selection from all partitions. Memory use does not grow with the output.
pub(crate) fn run(
    session: &mut Session,
    partitions: &[Partition],
    mut rows: RowPrinter,
) -> Result<(), Failure> {
    rows.format.show_partition =
        partitions.len() > 1 || partitions.iter().any(Partition::has_export);
    rows.format.one_row_per_message |= rows.selection.last_messages_count.is_some();
    if rows.format.is_in_json_array {
        let name = if rows.format.one_row_per_message { "messages" } else { "batches" };
        rows.json_list = Some(ListWriter::begin(&mut session.out, name)?);
    }
    if rows.rows_remaining > 0 {
        let selection = rows.selection.clone();
        let order = rows.order;
        let on: &mut OnBatch<'_> = &mut |session, at, batch| rows.print(session, at, &batch);
        match order {
            Order::Forwards => visit_oldest_first(session, partitions, &selection, on)?,
            Order::Backwards => visit_newest_first(session, partitions, &selection, on)?,
        }
    }
    Ok(rows.json_list.map_or(Ok(()), |list| list.end(&mut session.out))?)
}

impl RowPrinter {
    /// Prints the selected part of a batch, as far as the limit allows.
    pub(crate) fn print(
        &mut self,
        session: &mut Session,
        at: BatchLocation<'_>,
        batch: &Batch<'_>,
    ) -> Result<Flow, Failure> {
        let header = batch.header();
        let mut frames =
            batch.frames().filter(|frame| render::message_offset(header, frame) >= at.start_offset);
        match self.order {
            _ if self.rows_remaining == 0 => {}
            _ if !self.format.one_row_per_message && self.excerpt_pattern().is_none() => {
                if frames.any(|it| self.selection.matches(header, &it))
                    && self.begin_row_unless_skipped(session)?
                {
                    let row_format = RowFormat {
                        journal_record_incarnation: at.journal_record_incarnation,
                        names: at.names,
                        ..self.format
                    };
                    rows::write_batch_row(
                        &mut session.out,
                        at.path,
                        at.position,
                        header,
                        row_format,
                        session.style,
                    )?;
                }
            }
            Order::Forwards => self.print_messages(session, at, batch, frames)?,
            Order::Backwards => {
                let frames: Vec<Frame<'_>> = frames.collect();
                self.print_messages(session, at, batch, frames.into_iter().rev())?;
            }
        }
        Ok(if self.rows_remaining == 0 { Flow::Stop } else { Flow::Continue })
    }

    /// The pattern of `--grep`, if its matches are shown. Each line is then a message.
    fn excerpt_pattern(&self) -> Option<&Regex> {
        let has_excerpts = !self.format.ndjson && !self.has_payload_option;
        self.selection.payload_must_match.as_ref().filter(|_| has_excerpts)
    }

    fn print_messages<'f>(
        &mut self,
        session: &mut Session,
        at: BatchLocation<'_>,
        batch: &Batch<'_>,
        frames: impl Iterator<Item = Frame<'f>>,
    ) -> Result<(), Failure> {
        let header = batch.header();
        for frame in frames {
            if self.rows_remaining == 0 {
                break;
            }
            if self.selection.matches(header, &frame) && self.begin_row_unless_skipped(session)? {
                let row_format = RowFormat {
                    excerpt_pattern: self.excerpt_pattern(),
                    journal_record_incarnation: at.journal_record_incarnation,
                    names: at.names,
                    ..self.format
                };
                let style = session.style;
                let row = rows::write_message_row(
                    &mut session.out,
                    at.position,
                    header,
                    &frame,
                    row_format,
                    style,
                )?;
                session.warn_if_payload_is_not_utf8(row)?;
            }
        }
        Ok(())
    }

    /// Counts a row against `--skip` or `--limit`, and writes the JSON separator before it if one
    /// is needed. Returns false if the row is skipped.
    fn begin_row_unless_skipped(&mut self, session: &mut Session) -> Result<bool, Failure> {
        if self.rows_to_skip > 0 {
            self.rows_to_skip -= 1;
            return Ok(false);
        }
        self.rows_remaining -= 1;
        if let Some(list) = &mut self.json_list {
            list.write_item_separator(&mut session.out)?;
        }
        Ok(true)
    }
}
