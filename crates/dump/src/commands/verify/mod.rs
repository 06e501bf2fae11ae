//! `verify`: checks every checksum and format rule of each file, and gives the file a verdict.
//! Files are verified in parallel, and reported in order.

pub(crate) mod args;
pub(crate) mod continuity;
pub(crate) mod data_dir_report;
mod deleted_damage;
pub(crate) mod parallel;
pub(crate) mod partition_report;
pub(crate) mod report;
pub(crate) mod segment_report;
mod startup_files;
pub(crate) mod summary;
pub(crate) mod verdicts;

use std::io::Write;
use std::sync::OnceLock;

use corelog_format::names;

use self::args::VerifyArgs;
use self::data_dir_report::DataDirReport;
use self::partition_report::{PartitionJson, PartitionReport};
use self::report::SegmentReport;
use self::segment_report::segment_report;
use self::summary::VerifySummary;
use crate::commands::topic_args::{add_names_from_catalogs, report_discovery_problems};
use crate::failure::{EscapedPath, Failure};
use crate::output::json::ListWriter;
use crate::output::line_wrap::WrappedLine;
use crate::scan::durable_mark::{DurableState, ManifestProblem, report_manifest_problem};
use crate::scan::journal::backlog::Backlog;
use crate::scan::metadata_files;
use crate::scan::partition_watcher::PartitionWatcher;
use crate::scan::visible_start::visible_start;
use crate::scan::walk::VerificationLevel;
use crate::session::Session;
use crate::source::AccessOptions;
use crate::source::discover::{self, AcceptedInputs, Discovery, Partition, Segment};
use crate::source::export;

/// The options of `verify`.
#[derive(Debug, Clone, Copy)]
struct VerifyOptions {
    /// Which checksums to verify.
    level: VerificationLevel,
    /// The number of files to verify in parallel.
    parallel_jobs: usize,
    /// Whether to also report each partition's batches that are only in a journal.
    reports_backlogs: bool,
}

/// The state that the work items of one partition share.
struct PartitionToVerify<'p> {
    partition: &'p Partition,
    /// The manifest, read by the first thread that needs it. It must be read before the segments.
    /// Otherwise a running engine could advance the durable mark past the data that was read, and
    /// the segments would seem truncated.
    manifest_result: OnceLock<ManifestResult>,
}

type ManifestResult = Result<(DurableState, Option<ManifestProblem>), Failure>;

/// A unit of work for one thread.
enum WorkItem<'w> {
    /// The partition's metadata files, such as its manifest and consumer offsets.
    Metadata(&'w PartitionToVerify<'w>),
    Segment(&'w PartitionToVerify<'w>, &'w Segment),
}

/// The result of a work item.
enum WorkResult<'w> {
    Metadata(&'w PartitionToVerify<'w>, Box<PartitionReport>),
    Segment(&'w Segment, Result<Box<SegmentReport>, Failure>),
}

/// Finds the partitions and the data directories to verify.
fn discover_selected(VerifyArgs { paths, topics, .. }: &VerifyArgs) -> Discovery {
    // `discover_partitions` also looks for missing files. That is needed only for directories other
    // than data directories, because `verify` itself lists the files that a data directory lacks.
    if topics.selects_all() && paths.iter().all(|it| !it.is_dir() || discover::is_data_dir(it)) {
        let mut found = discover::discover(paths);
        add_names_from_catalogs(&mut found);
        return found;
    }
    let mut found = topics.discover_partitions(paths, AcceptedInputs::SegmentsFromAnySource);
    if !topics.selects_all() {
        // Skip the checks of whole data directories, as if the user had named only the selected
        // partition directories.
        found.data_dirs.clear();
        if found.partitions.is_empty()
            && found.failures.is_empty()
            && found.missing_data_messages.is_empty()
        {
            let why = "no partition directory matches the selection, so nothing was verified";
            found.failures.push(Failure::unusable_path(&paths[0], why));
        }
    }
    found
}

/// Verifies the segments of all partitions. Memory use grows with the number of segments in a
/// partition, not with their size, and for JSON output with the number of partitions.
pub(crate) fn run(session: &mut Session, args: &VerifyArgs) -> Result<(), Failure> {
    let found = discover_selected(args);
    let named_data_dirs = found.data_dirs.clone();
    let partitions = &report_discovery_problems(session, found)?;
    let jobs = args.jobs.or_else(|| std::thread::available_parallelism().ok());
    let options = VerifyOptions {
        level: args.level,
        parallel_jobs: jobs.map_or(1, usize::from),
        reports_backlogs: true,
    };
    let mut list = ListWriter::begin(&mut session.out, args.json, "files")?;
    let mut partitions_json = Vec::new();
    let mut summary = VerifySummary::default();
    let mut data_dirs = named_data_dirs.clone();
    let watcher = &mut PartitionWatcher::new(partitions);
    verify_each_partition(session, watcher, partitions, options, &mut |session, files, whole| {
        summary.add(&files, &whole);
        data_dirs.extend(whole.data_dir());
        if whole.is_damaged_with(&files) {
            session.record_damage();
            if let Some(names) = whole.names.as_ref().filter(|_| !args.json) {
                let subject = format!("damaged   {}", EscapedPath(&whole.path));
                writeln!(session.out, "{}", WrappedLine(subject, names.to_string()))?;
            }
        }
        for mut report in files {
            if args.json {
                report.list_omitted_counts();
            }
            list.write_report(&mut session.out, &report)?;
        }
        match args.json {
            true => partitions_json.push(PartitionJson::from(whole)),
            false => write!(session.out, "{whole}")?,
        }
        Ok(())
    })?;

    let has_whole_partitions = partitions.iter().any(|it| it.has_all_segments);
    let mut checked = Vec::new();
    for files in data_dirs.iter().filter_map(|path| metadata_files::read_data_dir_files(path)) {
        let is_named = named_data_dirs.contains(&files.path);
        checked.push(DataDirReport::check(session, files, is_named, has_whole_partitions)?);
    }
    if args.json {
        list.write_next_list(&mut session.out, "partitions", partitions_json)?;
        list.write_next_list(&mut session.out, "data", checked)?;
        list.end_with_summary(&mut session.out, &summary)?;
    } else {
        checked.iter().try_for_each(|report| write!(session.out, "{report}"))?;
        // A single file needs no summary after its verdict.
        let has_directory = !named_data_dirs.is_empty() || has_whole_partitions;
        if has_directory || partitions.iter().flat_map(|it| &it.segments).count() > 1 {
            summary.print(session)?;
        }
    }
    Ok(())
}

/// Returns the reports on a partition's files, and the report on the partition as a whole.
pub(crate) fn partition_reports(
    session: &mut Session,
    partition: &Partition,
) -> Result<(Vec<SegmentReport>, PartitionReport), Failure> {
    // The caller needs a report even if the partition is purged or deleted meanwhile. An empty
    // watcher never detects that, so the partition is never skipped.
    let found = verify_partition_unless_replaced_meanwhile(
        session,
        &mut PartitionWatcher::new([]),
        partition,
    )?;
    found.ok_or_else(|| Failure::unusable_path(&partition.dir, "not checked"))
}

/// Returns the reports on a partition's files and on the partition. Returns `None` if they show
/// problems but an engine has created, purged or deleted the partition meanwhile.
pub(crate) fn verify_partition_unless_replaced_meanwhile(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    partition: &Partition,
) -> Result<Option<(Vec<SegmentReport>, PartitionReport)>, Failure> {
    let options =
        VerifyOptions { level: VerificationLevel::Full, parallel_jobs: 1, reports_backlogs: false };
    let mut found = None;
    let one = std::slice::from_ref(partition);
    verify_each_partition(session, watcher, one, options, &mut |_, reports, partition_info| {
        found = Some((reports, partition_info));
        Ok(())
    })?;
    Ok(found)
}

/// A callback that receives the reports on a partition.
type PartitionReportsCallback<'a> =
    &'a mut dyn FnMut(&mut Session, Vec<SegmentReport>, PartitionReport) -> Result<(), Failure>;

/// Calls `each` with the reports on each partition, in order.
fn verify_each_partition(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    partitions: &[Partition],
    options: VerifyOptions,
    each: PartitionReportsCallback<'_>,
) -> Result<(), Failure> {
    let access = session.file_access;
    let works: Vec<PartitionToVerify<'_>> = partitions
        .iter()
        .map(|partition| PartitionToVerify { partition, manifest_result: OnceLock::new() })
        .collect();
    let items: Vec<WorkItem<'_>> = works
        .iter()
        .flat_map(|work| {
            let segments = work.partition.segments.iter();
            std::iter::once(WorkItem::Metadata(work))
                .chain(segments.map(|s| WorkItem::Segment(work, s)))
        })
        .collect();
    let mut open: Option<PartitionResults<'_>> = None;
    parallel::parallel_map_ordered(
        options.parallel_jobs,
        &items,
        |item| verify_work_item(item, access, options.level),
        |done| {
            match done {
                WorkResult::Metadata(work, mut partition_info) => {
                    finish_partition(session, watcher, open.take(), each)?;
                    if options.reports_backlogs {
                        partition_info.add_backlog(&Backlog::read(session, work.partition)?);
                    }
                    let (reports, failures, hints) = Default::default();
                    open = Some(PartitionResults {
                        input: work,
                        partition_report: *partition_info,
                        segment_reports: reports,
                        failures,
                        segment_rename_suggestions: hints,
                    });
                }
                WorkResult::Segment(segment, result) => {
                    open.as_mut().expect("its partition comes first").add(segment, result);
                }
            }
            Ok(())
        },
    )?;
    finish_partition(session, watcher, open.take(), each)
}

/// The results for one partition. Nothing is reported until all of them have arrived.
struct PartitionResults<'w> {
    input: &'w PartitionToVerify<'w>,
    partition_report: PartitionReport,
    segment_reports: Vec<SegmentReport>,
    failures: Vec<(&'w Segment, Failure)>,
    segment_rename_suggestions: Vec<String>,
}

impl<'w> PartitionResults<'w> {
    fn add(&mut self, segment: &'w Segment, result: Result<Box<SegmentReport>, Failure>) {
        let report = match result {
            Ok(report) => report,
            Err(failure) => return self.failures.push((segment, failure)),
        };
        if report.unreadable_bytes > 0 {
            let why = format!("{} bytes could not be read", report.unreadable_bytes);
            self.failures.push((segment, Failure::unusable_path(&segment.path, why)));
        }
        let first = report.faults.items.first();
        self.segment_rename_suggestions.extend(
            first.and_then(|it| {
                export::hint_to_rename_possible_export(segment, it.position, it.field)
            }),
        );
        self.segment_reports.push(*report);
    }
}

/// Checks a partition's segments against each other, and reports the results.
fn finish_partition(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    results: Option<PartitionResults<'_>>,
    each: PartitionReportsCallback<'_>,
) -> Result<(), Failure> {
    let Some(PartitionResults {
        input: work,
        partition_report: mut partition_info,
        segment_reports: mut reports,
        failures,
        segment_rename_suggestions: hints,
    }) = results
    else {
        return Ok(());
    };
    let dir = &work.partition.dir;
    if work.partition.has_all_segments {
        let start = visible_start(work.partition);
        continuity::check_continuity(&mut reports, dir, work.durable_state(), start);
        partition_info.run_cross_file_checks(&reports, work.durable_state(), start);
    }
    let is_clean = matches!(work.manifest_result(), Ok((_, None)))
        && failures.is_empty()
        && !partition_info.is_damaged_with(&reports)
        && !reports.iter().any(|report| report.index.is_faulty());
    let has_manifest = work.durable_state().has_manifest();
    if !is_clean && watcher.was_created_purged_or_deleted(work.partition, has_manifest) {
        return session.print_diagnostic(format_args!(
            "{}: not verified; it was just created, purged or deleted",
            EscapedPath(dir)
        ));
    }
    match work.manifest_result() {
        Ok((_, None)) => {}
        Ok((_, Some(problem))) => {
            report_manifest_problem(session, &dir.join(names::MANIFEST_FILE), problem)?
        }
        Err(failure) => session.report_failure(Failure::Other(failure.to_string()))?,
    }
    failures
        .into_iter()
        .try_for_each(|(segment, failure)| session.report_segment_failure(segment, failure))?;
    hints.into_iter().try_for_each(|hint| session.print_diagnostic(hint))?;
    each(session, reports, partition_info)
}

impl PartitionToVerify<'_> {
    fn manifest_result(&self) -> &ManifestResult {
        self.manifest_result.get_or_init(|| DurableState::read(&self.partition.dir))
    }

    fn durable_state(&self) -> &DurableState {
        static UNKNOWN_DURABLE_STATE: DurableState = DurableState::unknown();
        self.manifest_result().as_ref().map_or(&UNKNOWN_DURABLE_STATE, |(durable, _)| durable)
    }
}

fn verify_work_item<'w>(
    item: &WorkItem<'w>,
    access: AccessOptions,
    level: VerificationLevel,
) -> WorkResult<'w> {
    match *item {
        WorkItem::Metadata(work) => {
            work.manifest_result();
            WorkResult::Metadata(work, Box::new(PartitionReport::read(work.partition)))
        }
        WorkItem::Segment(work, segment) => {
            let report =
                segment_report(access, work.partition, segment, work.durable_state(), level);
            WorkResult::Segment(segment, report.map(Box::new))
        }
    }
}
