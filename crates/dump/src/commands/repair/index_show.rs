//! `index show`: prints index entries as stored, without validating them. `index check` validates
//! them.

use std::io::{self, Write};
use std::path::Path;

use corelog_format::{INDEX_ENTRY_LEN, IndexEntry};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::IndexShowArgs;
use crate::commands::topic_args::report_discovery_problems;
use crate::failure::{EscapedPath, Failure};
use crate::output::json::{self, ListWriter, SCHEMA_VERSION, SchemaVersion};
use crate::output::style::{Colour, Style};
use crate::output::time::UtcTimestamp;
use crate::scan::durable_mark::DurableState;
use crate::scan::index_check::{index_path_of, is_incomplete_index_expected};
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{self, AcceptedInputs};

const ENTRY_BYTES: u64 = INDEX_ENTRY_LEN as u64;

/// Prints the entries of each log's index, one per line, in constant memory. An absent index gets a
/// notice and is not an error.
pub(super) fn run(session: &mut Session, args: &IndexShowArgs) -> Result<(), Failure> {
    let found = discover::discover_accepted_inputs(&args.paths, AcceptedInputs::SegmentsAndIndexes);
    let partitions = report_discovery_problems(session, found)?;
    let mut list = ListWriter::begin(&mut session.out, args.json, "entries")?;
    for segment in partitions.iter().flat_map(|partition| &partition.segments) {
        let path =
            if segment.is_index { segment.path.clone() } else { index_path_of(&segment.path) };
        let opened = match segment.is_index {
            true => segment.open(session.file_access),
            false => Source::open(&path, segment.symlink_policy, session.file_access),
        };
        match opened
            .and_then(|mut source| print_entries(session, &path, &mut source, args, &mut list))
        {
            Ok(()) => {}
            Err(failure) if failure.is_not_found() => {
                let durable = path.parent().and_then(|dir| DurableState::read(dir).ok());
                let is_normal =
                    durable.is_some_and(|(it, _)| is_incomplete_index_expected(segment, &it));
                let state = if is_normal { "not written yet" } else { "missing" };
                session.print_diagnostic(format_args!("{}: {state}", EscapedPath(&path)))?;
            }
            Err(failure) => session.report_failure(failure)?,
        }
    }
    Ok(list.end(&mut session.out)?)
}

fn print_entries(
    session: &mut Session,
    path: &Path,
    source: &mut Source,
    args: &IndexShowArgs,
    list: &mut ListWriter,
) -> Result<(), Failure> {
    let style = session.style;
    let name = &path.to_string_lossy();
    let mut at = 0;
    while let Some(bytes) = source.read_window(at, ENTRY_BYTES)?.first_chunk() {
        let entry = IndexEntry::decode(bytes);
        let out = &mut session.out;
        let IndexEntry { base_offset, base_timestamp, position } = entry;
        let row = IndexEntryJson {
            schema: SCHEMA_VERSION,
            path: name,
            base_offset,
            base_timestamp,
            position,
        };
        if args.json {
            list.write_item(out, &row)?;
        } else if args.ndjson {
            json::write_line(out, &row)?;
        } else {
            print_text(out, &entry, style)?;
        }
        at += ENTRY_BYTES;
    }
    match source.len().saturating_sub(at) {
        0 => Ok(()),
        rest => session.print_diagnostic(format_args!(
            "{}: incomplete entry of {rest} bytes at the end",
            EscapedPath(path)
        )),
    }
}

fn print_text(out: &mut dyn Write, entry: &IndexEntry, style: Style) -> io::Result<()> {
    let name = |name| style.paint(Colour::FieldName, name);
    writeln!(
        out,
        "@{} {} {} {} {}",
        entry.position,
        name("offset"),
        entry.base_offset,
        name("time"),
        style.paint(Colour::ServerAssigned, UtcTimestamp(entry.base_timestamp)),
    )
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct IndexEntryJson<'a> {
    schema: SchemaVersion,
    /// The path of the index.
    path: &'a str,
    base_offset: u64,
    /// Microseconds since 1970.
    base_timestamp: u64,
    /// The position of the batch in the log.
    position: u64,
}
