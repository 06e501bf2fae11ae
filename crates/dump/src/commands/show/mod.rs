//! `show`: prints the selected batches or messages, one per line, as they are read.

pub(crate) mod args;
pub(crate) mod last_messages;

use corelog_format::{Batch, Frame};
use regex::bytes::Regex;

use self::args::{RowFormatArgs, ShowArgs};
use self::last_messages::visit_selection;
use crate::failure::Failure;
use crate::output::json::ListWriter;
use crate::output::render;
use crate::output::rows::{self, RowFormat};
use crate::scan::select::Selection;
use crate::scan::visit::{BatchLocation, Order};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;

/// Prints the selected batches or messages as lines, and applies `--skip` and `--limit`.
#[derive(Debug)]
pub(crate) struct RowPrinter {
    pub(crate) selection: Selection,
    pub(crate) format: RowFormat<'static>,
    /// Whether to print one line per message instead of one per batch.
    one_row_per_message: bool,
    order: Order,
    /// The number of lines that remain to be skipped.
    rows_to_skip: u64,
    /// The number of lines that may still be printed.
    pub(crate) rows_remaining: u64,
    /// The open JSON list, if the lines are printed as its items.
    json_list: ListWriter,
    /// Whether `--payload` was given, which replaces the excerpts of `--grep`.
    has_payload_option: bool,
}

/// Prints the selection from all partitions. Memory use does not grow with the output.
pub(crate) fn run(session: &mut Session, args: &ShowArgs) -> Result<(), Failure> {
    let selection = Selection { last_messages_count: args.tail, ..args.select.resolve(session)? };
    let partitions = &args.topics.find_partitions(session, &args.paths)?;
    let order = if args.reverse { Order::Backwards } else { Order::Forwards };
    let rows = RowPrinter::new(selection.clone(), &args.rows, args.json, args.limit);
    let name = if rows.one_row_per_message { "messages" } else { "batches" };
    let json_list = ListWriter::begin(&mut session.out, args.json, name)?;
    let mut rows = RowPrinter { order, rows_to_skip: args.skip, json_list, ..rows };
    rows.format.is_in_json_array = args.json;
    rows.format.show_partition =
        partitions.len() > 1 || partitions.iter().any(Partition::has_export);
    if rows.rows_remaining > 0 {
        visit_selection(session, partitions, &selection, order, &mut |session, at, batch| {
            rows.print(session, at, &batch)
        })?;
    }
    Ok(rows.json_list.end(&mut session.out)?)
}

impl RowPrinter {
    pub(crate) fn new(
        selection: Selection,
        args: &RowFormatArgs,
        is_json: bool,
        limit: Option<u64>,
    ) -> RowPrinter {
        RowPrinter {
            format: RowFormat {
                ndjson: is_json || args.ndjson,
                payload_encoding: args.payload.unwrap_or_default(),
                ..RowFormat::default()
            },
            one_row_per_message: args.messages
                || args.payload.is_some()
                || selection.last_messages_count.is_some(),
            selection,
            order: Order::Forwards,
            rows_to_skip: 0,
            rows_remaining: limit.unwrap_or(u64::MAX),
            json_list: ListWriter::default(),
            has_payload_option: args.payload.is_some(),
        }
    }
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
            _ if !self.one_row_per_message && self.excerpt_pattern().is_none() => {
                if frames.any(|it| self.selection.matches(header, &it))
                    && self.begin_row_unless_skipped(session)?
                {
                    rows::write_batch_row(
                        &mut session.out,
                        at,
                        header,
                        self.format,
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
                let format = RowFormat { excerpt_pattern: self.excerpt_pattern(), ..self.format };
                let out = &mut session.out;
                let row = rows::write_message_row(out, at, header, &frame, format, session.style)?;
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
        self.json_list.write_item_separator(&mut session.out)?;
        Ok(true)
    }
}
