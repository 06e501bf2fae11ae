//! `show`: the batches or messages that are selected, one line each, as the walk finds them.

pub(crate) mod args;

use corelog_format::{Batch, Frame};

use crate::failure::Failure;
use crate::output::json::List;
use crate::output::rows::{self, Shape};
use crate::scan::newest::newest_first;
use crate::scan::select::Selection;
use crate::scan::visit::{At, OnBatch, Order, each_batch};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;

/// Which lines, and how many of them.
#[derive(Debug)]
pub(crate) struct Rows {
    /// What is selected.
    pub(crate) selection: Selection,
    /// What a line looks like.
    pub(crate) shape: Shape<'static>,
    /// In which order.
    pub(crate) order: Order,
    /// Lines that are still to be passed over.
    pub(crate) skip: u64,
    /// Lines that may still be printed.
    pub(crate) limit: u64,
    /// The open document, if the lines are its items.
    pub(crate) list: Option<List>,
}

/// Prints the segments of all partitions. Memory does not grow with what is printed.
pub(crate) fn run(
    session: &mut Session,
    partitions: &[Partition],
    mut rows: Rows,
) -> Result<(), Failure> {
    rows.shape.partition = partitions.len() > 1;
    if rows.shape.in_list {
        let name = if rows.shape.messages { "messages" } else { "batches" };
        rows.list = Some(List::begin(&mut session.out, name)?);
    }
    if rows.limit > 0 {
        let selection = rows.selection.clone();
        let order = rows.order;
        let on: &mut OnBatch<'_> = &mut |session, at, batch| {
            rows.print(session, at, &batch)?;
            Ok(if rows.limit == 0 { Flow::Stop } else { Flow::Continue })
        };
        match order {
            Order::Forwards => each_batch(session, partitions, &selection, order, on)?,
            Order::Backwards => newest_first(session, partitions, &selection, on)?,
        }
    }
    Ok(rows.list.map_or(Ok(()), |list| list.end(&mut session.out))?)
}

impl Rows {
    /// Prints what is selected of a batch.
    pub(crate) fn print(
        &mut self,
        session: &mut Session,
        at: At<'_>,
        batch: &Batch<'_>,
    ) -> Result<(), Failure> {
        if !self.shape.messages {
            if self.selection.takes_some_of(batch) && self.begin_line(session)? {
                let (path, shape) =
                    (at.path, Shape { journal: at.journal, names: at.names, ..self.shape });
                let style = session.style;
                rows::batch(&mut session.out, path, at.position, batch.header(), shape, style)?;
            }
            return Ok(());
        }
        match self.order {
            Order::Forwards => self.messages(session, at, batch, batch.frames()),
            Order::Backwards => {
                let frames: Vec<Frame<'_>> = batch.frames().collect();
                self.messages(session, at, batch, frames.into_iter().rev())
            }
        }
    }

    fn messages<'f>(
        &mut self,
        session: &mut Session,
        at: At<'_>,
        batch: &Batch<'_>,
        frames: impl Iterator<Item = Frame<'f>>,
    ) -> Result<(), Failure> {
        let header = batch.header();
        for frame in frames {
            if self.limit == 0 {
                break;
            }
            if self.selection.takes(header, &frame) && self.begin_line(session)? {
                let (shape, style) =
                    (Shape { journal: at.journal, names: at.names, ..self.shape }, session.style);
                rows::message(&mut session.out, at.position, header, &frame, shape, style)?;
            }
        }
        Ok(())
    }

    /// Counts a selected line and begins it, unless it is to be skipped.
    fn begin_line(&mut self, session: &mut Session) -> Result<bool, Failure> {
        if self.skip > 0 {
            self.skip -= 1;
            return Ok(false);
        }
        self.limit -= 1;
        if let Some(list) = &mut self.list {
            list.before_item(&mut session.out)?;
        }
        Ok(true)
    }
}
