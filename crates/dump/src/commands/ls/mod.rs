//! `ls`: one line for each segment. Headers only; `verify` is what checks them.

pub(crate) mod args;
mod table;

use std::io::Write;
use std::path::Path;

use corelog_format::{BatchHeader, FileKind, FormatError, parse_file_name};
use serde_json::{Value, json};

use self::table::Table;
use crate::failure::{Failure, Shown};
use crate::output::json;
use crate::scan::coverage::Coverage;
use crate::scan::durable::Durable;
use crate::scan::headers::{Hopped, each_header};
use crate::scan::index_check::{IndexCheck, IndexState};
use crate::scan::journal::backlog::Backlog;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{Partition, Segment};

/// The version of the document.
const SCHEMA: u64 = 1;

/// What the headers of one segment add up to.
#[derive(Debug)]
struct Listed<'a> {
    partition: &'a Partition,
    segment: &'a Segment,
    sealed: bool,
    held: bool,
    bytes: u64,
    batches: u64,
    messages: u64,
    first: Option<BatchHeader>,
    last: Option<BatchHeader>,
    index: IndexState,
    /// Where the headers end.
    end: u64,
    broken: Option<FormatError>,
}

/// Lists the segments of all partitions. Memory grows only with the journals.
pub(crate) fn run(
    session: &mut Session,
    partitions: &[Partition],
    json: bool,
    wide: bool,
) -> Result<(), Failure> {
    let mut table = Table::new(partitions, wide, session.style);
    if json {
        write!(session.out, "{{\"schema\":{SCHEMA},\"segments\":[")?;
    } else if partitions.iter().any(|partition| !partition.segments.is_empty()) {
        table.title(&mut session.out)?;
    }
    let mut separator = "\n";
    let mut backlogs = Vec::new();
    for partition in partitions {
        let backlog = Backlog::checked(session, partition, &(0..u64::MAX))?;
        let mut coverage =
            Coverage::new(partition, &backlog, &Selection::everything(), Order::Forwards);
        let durable = Durable::read(&partition.dir).map_or(Durable::nothing(), |(it, _)| it);
        for segment in &partition.segments {
            let listed = look(session, partition, segment, &durable);
            let counted = listed.as_ref().ok().filter(|it| it.broken.is_none());
            coverage.segment(session, segment, counted.map(|it| it.messages))?;
            let listed = match listed {
                Ok(listed) => listed,
                Err(failure) => {
                    session.fail_of(segment, failure)?;
                    continue;
                }
            };
            if json {
                write!(session.out, "{separator}")?;
                separator = ",\n";
                json::write(&mut session.out, &with_names(listed.json(), partition))?;
            } else {
                table.segment(&mut session.out, &listed)?;
            }
            if let Some(why) = listed.broken {
                session.damage();
                let (path, end) = (Shown(&segment.path), listed.end);
                session.say(format_args!(
                    "{path}: invalid batch at {end}: {why}; run corelog-dump verify for details"
                ))?;
            }
        }
        coverage.finish(session)?;
        match backlog.extent() {
            Some((journal, extent)) if json => {
                backlogs.extend_from_slice(if backlogs.is_empty() { b"\n" } else { b",\n" });
                let element = json!({
                    "path": partition.dir.to_string_lossy(),
                    "partition_id": partition.id,
                    "journal": journal.to_string_lossy(),
                    "journal_only": extent,
                });
                json::write(&mut backlogs, &with_names(element, partition))?;
            }
            Some((journal, extent)) => {
                table.backlog(&mut session.out, partition, journal, extent)?
            }
            None => {}
        }
    }
    if !backlogs.is_empty() {
        write!(session.out, "\n],\"backlogs\":[")?;
        session.out.write_all(&backlogs)?;
    }
    if json {
        writeln!(session.out, "\n]}}")?;
    }
    Ok(())
}

fn with_names(mut object: Value, partition: &Partition) -> Value {
    if let Some(names) = &partition.names {
        object["stream_name"] = json!(names.stream_name);
        object["topic_name"] = json!(names.topic_name);
    }
    object
}

/// Looks at one segment.
fn look<'a>(
    session: &mut Session,
    partition: &'a Partition,
    segment: &'a Segment,
    durable: &Durable,
) -> Result<Listed<'a>, Failure> {
    let access = session.access;
    // Before the log: then it is not ahead of it merely because both grow.
    let mut index = Some(IndexCheck::open(segment, durable, access));
    let mut source = segment.open(access)?;
    let (listed, unreadable) = source.again_if_cut(|source| {
        let again = || IndexCheck::open(segment, durable, access);
        count(source, partition, segment, index.take().unwrap_or_else(again))
    })?;
    if let Some(failure) = unreadable {
        session.say(failure)?;
    }
    Ok(listed)
}

/// What its headers add up to, and why its index could not be read, if that is so.
fn count<'a>(
    source: &mut Source,
    partition: &'a Partition,
    segment: &'a Segment,
    mut index: IndexCheck<'_>,
) -> Result<(Listed<'a>, Option<Failure>), Failure> {
    let mut listed = Listed {
        partition,
        segment,
        sealed: is_sealed(partition, segment),
        held: source.is_live(),
        bytes: 0,
        batches: 0,
        messages: 0,
        first: None,
        last: None,
        index: IndexState::Missing,
        end: 0,
        broken: None,
    };
    let Hopped { end, broken } = each_header(source, |at, header| {
        index.batch(at, header);
        listed.batches += 1;
        listed.messages += u64::from(header.message_count);
        listed.first.get_or_insert(*header);
        listed.last = Some(*header);
    })?;
    source.intact()?;
    let (index, unreadable) = index.finish(end);
    listed.bytes = source.len();
    (listed.index, listed.end, listed.broken) = (index, end, broken);
    Ok((listed, unreadable))
}

/// Whether a later segment stands beside this one. Files named one by one are not all of their
/// directory, so it is looked at.
fn is_sealed(partition: &Partition, segment: &Segment) -> bool {
    let Some(own) = segment.named_offset else { return false };
    let later = |offset: Option<u64>| offset.is_some_and(|offset| offset > own);
    if partition.segments.iter().any(|other| later(other.named_offset)) {
        return true;
    }
    !partition.whole && names(&partition.dir).any(|name| later(Some(name)))
}

/// The first offsets that the names of segments in `dir` state.
fn names(dir: &Path) -> impl Iterator<Item = u64> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| {
        match entry.file_name().to_str().and_then(parse_file_name) {
            Some((offset, FileKind::Log)) => Some(offset),
            _ => None,
        }
    })
}

impl Listed<'_> {
    /// An empty segment still says where it begins, by its name.
    fn base(&self) -> Option<u64> {
        self.first.map(|header| header.base_offset).or(self.segment.named_offset)
    }

    fn last_offset(&self) -> Option<u64> {
        self.last.and_then(|header| header.end_offset()).map(|end| end - 1)
    }

    fn state(&self) -> &'static str {
        if self.sealed { "sealed" } else { "active" }
    }

    fn json(&self) -> Value {
        let broken = self.broken.map(
            |why| json!({"position": self.end, "field": why.field, "detail": why.to_string()}),
        );
        self.index.flag(json!({
            "path": self.segment.path.to_string_lossy(),
            "partition_id": self.partition.id,
            "base_offset": self.base(),
            "last_offset": self.last_offset(),
            "first_timestamp": self.first.map(|header| header.base_timestamp),
            "last_timestamp": self.last.map(|header| header.base_timestamp),
            "bytes": self.bytes,
            "batches": self.batches,
            "messages": self.messages,
            "state": self.state(),
            "held": self.held,
            "index": self.index.of_file().word(),
            "zero_tail": if broken.is_some() { 0 } else { self.bytes - self.end },
            "broken": broken,
        }))
    }
}
