//! `verify`: every checksum and every rule of each file, and one verdict for it. Files are worked on
//! side by side; what is said about them comes in their order.

pub(crate) mod args;
pub(crate) mod chain;
pub(crate) mod parallel;
pub(crate) mod partition_report;
pub(crate) mod report;
pub(crate) mod segment_report;
mod startup;
mod summary;
pub(crate) mod verdicts;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::sync::OnceLock;

use corelog_format::JOURNAL_DIR;

use self::partition_report::PartitionReport;
use self::report::Report;
use self::segment_report::segment_report;
use self::summary::Summary;
use crate::commands::journal;
use crate::failure::{Failure, Shown};
use crate::output::json;
use crate::scan::durable::{Doubt, Durable, tell_doubt};
use crate::scan::journal::backlog::Backlog;
use crate::scan::journal::set::Journals;
use crate::scan::records;
use crate::scan::walk::{Level, Verdict};
use crate::scan::watch::Watch;
use crate::session::Session;
use crate::source::Access;
use crate::source::discover::{Partition, Segment};
use crate::source::export;

/// How to verify, and how to say it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct How {
    /// One JSON document instead of text.
    pub(crate) json: bool,
    /// How closely to look.
    pub(crate) level: Level,
    /// Files to work on at once.
    pub(crate) jobs: usize,
    /// Also find what only a journal has of each partition.
    pub(crate) backlogs: bool,
}

/// What there is to know of one partition before its files are read.
struct Work<'p> {
    partition: &'p Partition,
    /// The manifest, read by whoever comes first. It is read before the segments: the mark only
    /// moves forward, so a live partition's files are never shorter than a mark that was read first.
    durable: OnceLock<Manifested>,
}

type Manifested = Result<(Durable, Option<Doubt>), Failure>;

/// One part of the work.
enum Item<'w> {
    /// What stands beside the segments.
    Beside(&'w Work<'w>),
    Segment(&'w Work<'w>, &'w Segment),
}

/// What came of it.
enum Done<'w> {
    Beside(&'w Work<'w>, Box<PartitionReport>),
    Segment(&'w Segment, Result<Box<Report>, Failure>),
}

/// Verifies the segments of all partitions. Memory grows with the number of segments in a
/// partition, not with their bytes, and with the number of partitions where JSON is written. A damaged
/// catalog sets the exit status only for the data directories that were named, `named_homes`, and so does
/// a damaged journal unless the partitions may have lost batches in it.
pub(crate) fn run(
    session: &mut Session,
    partitions: &[Partition],
    named_homes: &BTreeSet<PathBuf>,
    how: How,
) -> Result<(), Failure> {
    let mut separator = "\n";
    let mut beside: Vec<u8> = Vec::new();
    let mut summary = Summary::default();
    let mut homes = named_homes.clone();
    if how.json {
        write!(session.out, "{{\"schema\":1,\"files\":[")?;
    }
    let watch = &mut Watch::new(partitions);
    each_partition(session, watch, partitions, how, &mut |session, reports, about| {
        summary.add(&reports, &about);
        homes.extend(about.data_dir());
        if about.is_damaged() {
            session.damage();
        }
        for report in &reports {
            if report.verdict != Verdict::Clean {
                session.damage();
            }
            if how.json {
                write!(session.out, "{separator}")?;
                separator = ",\n";
                json::write(&mut session.out, &report::json(report))?;
            } else {
                write!(session.out, "{report}")?;
            }
        }
        if how.json {
            beside.extend_from_slice(if beside.is_empty() { b"\n" } else { b",\n" });
            json::write(&mut beside, &partition_report::json(&about))?;
        } else {
            write!(session.out, "{about}")?;
        }
        Ok(())
    })?;
    let homes: Vec<_> = homes.iter().filter_map(|path| records::home(path)).collect();
    let mut named = homes.iter().filter(|home| named_homes.contains(&home.path));
    let is_incomplete = homes.iter().any(|home| home.incomplete.is_some());
    if is_incomplete || named.any(|home| home.catalog_damage.is_some() || home.clock.is_lost()) {
        session.damage();
    }
    let mut checked = Vec::new();
    for home in &homes {
        let is_named = named_homes.contains(&home.path);
        let mut of_home = Vec::new();
        if is_named || partitions.iter().any(|partition| partition.whole) {
            of_home = Journals::in_dir(session, &home.path.join(JOURNAL_DIR))?
                .expecting(home.catalog.journals);
        }
        for one in &of_home {
            journal::report::tell_unreadable(session, one)?;
            if one.has_loss() || is_named && one.verdict() != Verdict::Clean {
                session.damage();
            }
        }
        let faults = if is_named { startup::faults(session, home, &of_home)? } else { Vec::new() };
        if !faults.is_empty() {
            session.damage();
        }
        checked.push((home, of_home, faults));
    }
    if how.json {
        write!(session.out, "],\n\"partitions\":[")?;
        session.out.write_all(&beside)?;
        write!(session.out, "],\n\"data\":[")?;
        for (number, (home, journals, faults)) in checked.into_iter().enumerate() {
            write!(session.out, "{}", if number == 0 { "\n" } else { ",\n" })?;
            let mut object = partition_report::home_json(home);
            if !journals.is_empty() {
                object["journals"] =
                    journals.iter().map(|one| journal::report::json(one)).collect();
            }
            if !faults.is_empty() {
                object["faults"] = serde_json::json!(faults);
            }
            json::write(&mut session.out, &object)?;
        }
        write!(session.out, "],\n\"summary\":")?;
        json::write(&mut session.out, &summary)?;
        writeln!(session.out, "}}")?;
    } else {
        for (home, journals, faults) in checked {
            journals.iter().try_for_each(|one| write!(session.out, "{one}"))?;
            write!(session.out, "{home}")?;
            for fault in faults {
                writeln!(session.out, "corrupt   {}: {fault}", Shown(&home.path))?;
            }
        }
        // The verdict on a single file is its own summary.
        let has_directory = !named_homes.is_empty() || partitions.iter().any(|it| it.whole);
        if has_directory || partitions.iter().flat_map(|it| &it.segments).count() > 1 {
            summary.print(session)?;
        }
    }
    Ok(())
}

/// The reports on a partition's files, and the one on the partition.
pub(crate) fn partition_reports(
    session: &mut Session,
    partition: &Partition,
) -> Result<(Vec<Report>, PartitionReport), Failure> {
    // The caller needs a report on every partition, so none is skipped as replaced.
    let found = watched_reports(session, &mut Watch::new([]), partition)?;
    found.ok_or_else(|| Failure::not_ours(&partition.dir, "not checked"))
}

/// The same, or `None` if an engine has replaced the partition meanwhile.
pub(crate) fn watched_reports(
    session: &mut Session,
    watch: &mut Watch<'_>,
    partition: &Partition,
) -> Result<Option<(Vec<Report>, PartitionReport)>, Failure> {
    let how = How { json: false, level: Level::Full, jobs: 1, backlogs: false };
    let mut found = None;
    let one = std::slice::from_ref(partition);
    each_partition(session, watch, one, how, &mut |_, reports, about| {
        found = Some((reports, about));
        Ok(())
    })?;
    Ok(found)
}

/// What is done with the reports on a partition.
type Each<'a> =
    &'a mut dyn FnMut(&mut Session, Vec<Report>, PartitionReport) -> Result<(), Failure>;

/// Calls `each` with the reports on each partition, in order.
fn each_partition(
    session: &mut Session,
    watch: &mut Watch<'_>,
    partitions: &[Partition],
    how: How,
    each: Each<'_>,
) -> Result<(), Failure> {
    let access = session.access;
    let works: Vec<Work<'_>> =
        partitions.iter().map(|partition| Work { partition, durable: OnceLock::new() }).collect();
    let items: Vec<Item<'_>> = works
        .iter()
        .flat_map(|work| {
            let segments = work.partition.segments.iter();
            std::iter::once(Item::Beside(work)).chain(segments.map(|s| Item::Segment(work, s)))
        })
        .collect();
    let mut open: Option<Gathered<'_>> = None;
    parallel::in_order(
        how.jobs,
        &items,
        |item| done(item, access, how.level),
        |done| {
            match done {
                Done::Beside(work, mut about) => {
                    finish(session, watch, open.take(), each)?;
                    if how.backlogs {
                        about.add_backlog(&Backlog::of(session, work.partition)?);
                    }
                    let (reports, failures, hints) = Default::default();
                    open = Some(Gathered { work, about: *about, reports, failures, hints });
                }
                Done::Segment(segment, result) => {
                    open.as_mut().expect("its partition comes first").add(segment, result);
                }
            }
            Ok(())
        },
    )?;
    finish(session, watch, open.take(), each)
}

/// The results for one partition. Nothing is reported until all of them are in.
struct Gathered<'w> {
    work: &'w Work<'w>,
    about: PartitionReport,
    reports: Vec<Report>,
    failures: Vec<(&'w Segment, Failure)>,
    hints: Vec<String>,
}

impl<'w> Gathered<'w> {
    fn add(&mut self, segment: &'w Segment, result: Result<Box<Report>, Failure>) {
        let report = match result {
            Ok(report) => report,
            Err(failure) => return self.failures.push((segment, failure)),
        };
        if report.unreadable_bytes > 0 {
            let why = format!("{} bytes could not be read", report.unreadable_bytes);
            self.failures.push((segment, Failure::not_ours(&segment.path, why)));
        }
        let first = report.faults.kept().first();
        self.hints.extend(first.and_then(|it| export::hint(segment, it.position, it.field)));
        self.reports.push(*report);
    }
}

/// Checks a partition's segments against each other, and reports the results.
fn finish(
    session: &mut Session,
    watch: &mut Watch<'_>,
    gathered: Option<Gathered<'_>>,
    each: Each<'_>,
) -> Result<(), Failure> {
    let Some(Gathered { work, mut about, mut reports, failures, hints }) = gathered else {
        return Ok(());
    };
    let dir = &work.partition.dir;
    if work.partition.whole {
        chain::hold_together(&mut reports, dir, work.durable());
        about.conclude(&reports, work.durable());
    }
    let is_sound = matches!(work.manifested(), Ok((_, None)))
        && failures.is_empty()
        && !about.is_damaged()
        && reports
            .iter()
            .all(|report| report.verdict == Verdict::Clean && !report.index.is_faulty());
    if !is_sound && watch.is_replaced(work.partition) {
        return session.say(format_args!(
            "{}: not verified; it was just created, purged or deleted",
            Shown(dir)
        ));
    }
    match work.manifested() {
        Ok((_, None)) => {}
        Ok((_, Some(doubt))) => tell_doubt(session, &dir.join("manifest"), doubt)?,
        Err(failure) => session.fail(failure.again())?,
    }
    failures.into_iter().try_for_each(|(segment, failure)| session.fail_of(segment, failure))?;
    hints.into_iter().try_for_each(|hint| session.say(hint))?;
    each(session, reports, about)
}

impl Work<'_> {
    fn manifested(&self) -> &Manifested {
        self.durable.get_or_init(|| Durable::read(&self.partition.dir))
    }

    fn durable(&self) -> &Durable {
        static NOTHING: Durable = Durable::nothing();
        self.manifested().as_ref().map_or(&NOTHING, |(durable, _)| durable)
    }
}

fn done<'w>(item: &Item<'w>, access: Access, level: Level) -> Done<'w> {
    match *item {
        Item::Beside(work) => {
            work.manifested();
            let Partition { dir, id, ignored, .. } = work.partition;
            let about = PartitionReport::take(dir.clone(), *id, ignored.clone());
            Done::Beside(work, Box::new(about))
        }
        Item::Segment(work, segment) => {
            let report = segment_report(access, work.partition, segment, work.durable(), level);
            Done::Segment(segment, report.map(Box::new))
        }
    }
}
