//! `offsets`: the stored offsets of consumers and groups, with their lag.

pub(crate) mod args;

use std::borrow::Cow;
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use corelog_format::checksum::xxh32;
use corelog_format::{ConsumerKind, OffsetEntry};
use serde::Serialize;

use self::args::OffsetsArgs;
use crate::commands::job::announced;
use crate::failure::{Failure, Shown};
use crate::output::json::{self, List};
use crate::output::names::Names;
use crate::output::style::Colour;
use crate::scan::coverage::last_base;
use crate::scan::cursor::Cursor;
use crate::scan::records::{self, Stored};
use crate::scan::select::Selection;
use crate::scan::tiered::local_manifest;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{Accept, Partition};

const TITLE: &str = "      STORED         NEXT          LAG KIND             ID NAME                 PARTITION STREAM/TOPIC";

#[derive(Serialize)]
struct Row<'a> {
    path: Cow<'a, str>,
    #[serde(flatten)]
    names: Option<&'a Names>,
    partition_id: Option<u64>,
    kind: &'static str,
    id: u32,
    name: Option<&'a str>,
    stored_offset: u64,
    first_offset: u64,
    next_offset: u64,
    lag: u64,
}

pub(crate) fn run(session: &mut Session, args: &OffsetsArgs) -> Result<(), Failure> {
    let partitions = announced(session, args.topics.discover(&args.paths, Accept::InPlace))?;
    let mut list = args.json.then(|| List::begin(&mut session.out, "offsets")).transpose()?;
    let mut is_empty = true;
    for partition in &partitions {
        for row in rows(session, partition, args)? {
            if let Some(list) = &mut list {
                list.before_item(&mut session.out)?;
                json::write(&mut session.out, &row)?;
                continue;
            }
            if std::mem::take(&mut is_empty) {
                writeln!(session.out, "{}", session.style.paint(Colour::Title, TITLE))?;
            }
            let Row { stored_offset: stored, next_offset: next, lag, kind, id, .. } = row;
            writeln!(
                session.out,
                "{stored:>12} {next:>12} {lag:>12} {kind:<8} {id:>10} {:<20} {:>9} {}",
                row.name.map_or("-".to_owned(), |name| format!("{name:?}")),
                row.partition_id.map_or("-".to_owned(), |id| id.to_string()),
                row.names.map_or(Shown(&partition.dir).to_string(), Names::to_string),
            )?;
        }
    }
    match list {
        Some(list) => Ok(list.end(&mut session.out)?),
        None if is_empty && session.is_clean() => session.say("no stored offsets found"),
        None => Ok(()),
    }
}

fn rows<'a>(
    session: &mut Session,
    partition: &'a Partition,
    args: &'a OffsetsArgs,
) -> Result<Vec<Row<'a>>, Failure> {
    let (mut rows, mut log) = (Vec::new(), 0..0);
    if !partition.whole {
        let why = "offsets are not stored in segments; pass the partition's directory";
        session.fail(Failure::not_ours(&partition.dir, why))?;
        return Ok(rows);
    }
    let names = partition.names.as_deref();
    for OffsetEntry { kind, id, offset } in stored(session, &partition.dir)? {
        let (kind, filter, name) = match kind {
            ConsumerKind::Consumer => {
                let name = args.consumer.as_ref().filter(|name| xxh32(name.as_bytes()) == id);
                ("consumer", &args.consumer, name)
            }
            ConsumerKind::ConsumerGroup => {
                ("group", &args.group, names.and_then(|it| it.groups.get(&id)))
            }
        };
        let is_selected = match filter {
            Some(wanted) => name == Some(wanted) || wanted.parse() == Ok(id),
            None => args.consumer.is_none() && args.group.is_none(),
        };
        if !is_selected {
            continue;
        }
        if rows.is_empty() {
            log = retained(session, partition)?;
        }
        rows.push(Row {
            path: partition.dir.to_string_lossy(),
            names,
            partition_id: partition.id,
            kind,
            id,
            name: name.map(String::as_str),
            stored_offset: offset,
            first_offset: log.start,
            next_offset: log.end,
            lag: log.end.saturating_sub(offset.saturating_add(1).max(log.start)),
        });
    }
    Ok(rows)
}

/// The entries of the offset table in `dir`, or without one those of Iggy's files.
fn stored(session: &mut Session, dir: &Path) -> Result<Vec<OffsetEntry>, Failure> {
    let table = records::offset_table(dir);
    let incarnation = local_manifest(dir).map(|it| it.local.incarnation);
    let mut troubles = table.troubles();
    let entries = match table {
        Stored::Missing => {
            let files = records::reference_offsets(dir);
            troubles = files.troubles;
            files.entries
        }
        Stored::Slots(_, Some(table)) if incarnation.is_none_or(|it| it == table.incarnation) => {
            table.entries
        }
        Stored::Slots(..) => {
            troubles.push("no valid table for this partition".to_owned());
            Vec::new()
        }
        Stored::Unreadable(why) => {
            session.fail(Failure::not_ours(&dir.join("consumer_offsets"), why))?;
            return Ok(Vec::new());
        }
    };
    for why in troubles {
        session.damage();
        let (dir, why) = (Shown(dir), Shown(Path::new(&why)));
        session.say(format_args!("{dir}: stored offsets may be missing or outdated: {why}"))?;
    }
    Ok(entries)
}

/// The offsets from the start of the log to its end.
fn retained(session: &mut Session, partition: &Partition) -> Result<Range<u64>, Failure> {
    let manifest = local_manifest(&partition.dir);
    let start =
        manifest.map(|it| it.log_start).or_else(|| partition.segments.first()?.named_offset);
    let known = manifest.map(|it| it.local.mark.next_offset).max(last_base(partition)).unwrap_or(0);
    let tail = Selection { offsets: known..u64::MAX, ..Selection::everything() };
    let last = Cursor::new(partition, &tail, Order::Backwards, 1).next(session)?;
    Ok(start.unwrap_or(0)..last.map_or(known, |it| it.offsets().end))
}
