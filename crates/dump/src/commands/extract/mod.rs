//! `extract`: copies the selection as batches or as NDJSON, or pipes its payloads to a command.

pub(crate) mod args;
mod pipe;

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};

use corelog_format::{Batch, segment_file_name};

use crate::commands::extract::args::{ExtractArgs, ExtractFormat};
use crate::commands::show::last_messages::visit_selection;
use crate::failure::{EscapedPath, Failure};
use crate::output::destination;
use crate::output::rows::{self, PayloadEncoding, RowFormat};
use crate::output::style::Style;
use crate::scan::partial_batch;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;
use crate::source::export;

/// Extracts the selection. Memory use does not grow with its size.
pub(crate) fn run(session: &mut Session, args: &ExtractArgs) -> Result<(), Failure> {
    let selection = &Selection {
        last_messages_count: args.tail,
        salvages_damaged_batches: args.tail.is_none(),
        ..args.select.resolve(session)?
    };
    let partitions = &args.topics.find_partitions(session, &args.paths)?;
    if let Some(command) = &args.pipe {
        return pipe::pipe_payloads(session, partitions, selection, command, args.framing);
    }
    let path = args.output.clone().filter(|path| !destination::is_stdout(path));
    let output = path.map_or(OutputWriter::Stdout, OutputWriter::UnopenedFile);
    match args.format {
        ExtractFormat::Raw
            if matches!(output, OutputWriter::Stdout) && io::stdout().is_terminal() =>
        {
            let why =
                "refusing to write binary batches to a terminal; use --output or --format ndjson";
            Err(Failure::unusable_path(Path::new("standard output"), why))
        }
        ExtractFormat::Raw => copy_batches(session, partitions, selection, output),
        ExtractFormat::Ndjson => {
            write_messages_as_ndjson(session, partitions, selection, args.payload, output)
        }
    }
}

/// Copies the batches that are selected in full, and encodes the selected parts of others anew.
/// Reports an output that is not a valid segment.
fn copy_batches(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    mut output: OutputWriter,
) -> Result<(), Failure> {
    let mut previous = None;
    let mut gaps = 0u64;
    visit_selection(session, partitions, selection, Order::Forwards, &mut |session, at, batch| {
        let mut write = |batch: Batch<'_>| {
            let header = batch.header();
            if previous.replace(*header).is_some_and(|it| !export::are_consecutive(&it, header)) {
                gaps += 1;
                if gaps == 1 {
                    output.create_export_marker_file()?;
                }
            }
            output.write(session, header.base_offset, batch.bytes())
        };
        let selected = Vec::from_iter(selection.messages(&batch, at.start_offset));
        match selected.len() == batch.header().message_count as usize {
            true => write(batch)?,
            false => partial_batch::for_each_run(batch.header(), &selected, write)?,
        }
        Ok(Flow::Continue)
    })?;
    if gaps > 0 {
        session.print_diagnostic(format_args!(
            "{gaps} of the batches do not follow the previous one, so the output is not a valid \
             segment; corelog-dump can read it, but a broker cannot"
        ))?;
    }
    output.finish(session)
}

/// Writes one line of JSON per selected message.
fn write_messages_as_ndjson(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    payload: PayloadEncoding,
    mut output: OutputWriter,
) -> Result<(), Failure> {
    let mut line = Vec::new();
    let format = RowFormat { ndjson: true, payload_encoding: payload, ..RowFormat::default() };
    visit_selection(session, partitions, selection, Order::Forwards, &mut |session, at, batch| {
        let header = batch.header();
        for frame in selection.messages(&batch, at.start_offset) {
            line.clear();
            let row =
                rows::write_message_row(&mut line, at, header, &frame, format, Style::default())?;
            output.write(session, header.base_offset, &line)?;
            session.warn_if_payload_is_not_utf8(row)?;
        }
        Ok(Flow::Continue)
    })?;
    output.finish(session)
}

/// The destination of a copy. A file is created on the first write, so an empty selection creates
/// no file.
enum OutputWriter {
    Stdout,
    UnopenedFile(PathBuf),
    OpenFile(PathBuf, BufWriter<File>),
}

impl OutputWriter {
    /// Appends `bytes`. If the destination is a directory, the first call's `base_offset`
    /// determines the file name.
    fn write(
        &mut self,
        session: &mut Session,
        base_offset: u64,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        if let OutputWriter::UnopenedFile(path) = self {
            let path = match path.is_dir() {
                true => path.join(segment_file_name(base_offset)),
                false => path.clone(),
            };
            let file = destination::create_new_file_or_open_pipe(&path)?;
            *self = OutputWriter::OpenFile(path, BufWriter::with_capacity(1 << 18, file));
        }
        match self {
            OutputWriter::OpenFile(path, file) => {
                file.write_all(bytes).map_err(|error| Failure::io(path, "write")(error))
            }
            OutputWriter::Stdout | OutputWriter::UnopenedFile(_) => {
                Ok(session.out.write_all(bytes)?)
            }
        }
    }

    /// Creates a marker file that identifies the output as an export. Otherwise an output with a
    /// segment's name would be read as a segment.
    fn create_export_marker_file(&self) -> Result<(), Failure> {
        let OutputWriter::OpenFile(path, _) = self else { return Ok(()) };
        match export::marker_path_for(path) {
            Some(marker) if !marker.exists() => {
                destination::create_new_file_or_open_pipe(&marker).map(drop)
            }
            _ => Ok(()),
        }
    }

    fn finish(self, session: &mut Session) -> Result<(), Failure> {
        match self {
            OutputWriter::Stdout => Ok(()),
            OutputWriter::UnopenedFile(path) => session.print_diagnostic(format_args!(
                "{}: not written because nothing matched the selection",
                EscapedPath(&path)
            )),
            OutputWriter::OpenFile(path, mut file) => {
                file.flush().map_err(|error| Failure::io(&path, "write")(error))?;
                session.print_diagnostic(format_args!("{}: written", EscapedPath(&path)))
            }
        }
    }
}
