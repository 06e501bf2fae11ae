//! `diff`: compares two logs, or all logs in two directories.
//!
//! Two single logs are compared byte by byte (module `by_bytes`) if their bytes line up. Otherwise
//! logs are compared by offset (module `by_offset`), and module `directories` reports the result.

pub(crate) mod args;
mod by_bytes;
mod by_offset;
mod directories;
mod unavailable_offsets;

use std::io::Write;
use std::path::Path;

use corelog_format::names::CATALOG_FILE;
use schemars::JsonSchema;
use serde::Serialize;

use self::args::DiffArgs;
use self::by_bytes::CommonPrefixLenAndDifference;
use self::by_bytes::DifferenceLocation;
use self::directories::PartitionPairReport;
use self::unavailable_offsets::{EvictedRange, flag_unexplained_gaps_as_damage};
use crate::commands::topic_args::TopicArgs;
use crate::failure::Failure;
use crate::output::json::{self, SCHEMA_VERSION, SchemaVersion};
use crate::scan::gap_detection::OffsetGapDetector;
use crate::scan::headers::for_each_header;
use crate::scan::journal::backlog::Backlog;
use crate::scan::partition_watcher::{PartitionReadOutcome, PartitionSnapshot, PartitionWatcher};
use crate::scan::select::Selection;
use crate::scan::visible_start::visible_start;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::Partition;

#[derive(Serialize, JsonSchema)]
pub(crate) struct DiffJson<'a> {
    schema: SchemaVersion,
    /// False also if the comparison is incomplete.
    equal: bool,
    /// The number of identical bytes.
    bytes: u64,
    a: Option<DifferenceLocation>,
    b: Option<DifferenceLocation>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    not_compared: &'a [EvictedRange],
    /// With `partitions` or `--shared`: whether the logs match wherever both have the offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    shared_equal: Option<bool>,
    /// Present if the logs were compared by offset. `bytes`, `a` and `b` then describe the first
    /// pair that differs.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<&'a [PartitionPairReport<'a>]>,
}

impl<'a> DiffJson<'a> {
    fn new(equal: bool, (bytes, sides): CommonPrefixLenAndDifference) -> DiffJson<'a> {
        let (a, b) = sides.unzip();
        DiffJson {
            schema: SCHEMA_VERSION,
            equal,
            bytes,
            a,
            b,
            not_compared: &[],
            shared_equal: None,
            partitions: None,
        }
    }
}

/// Runs the comparison. A difference makes the exit code 1.
pub(crate) fn run(session: &mut Session, args: &DiffArgs) -> Result<(), Failure> {
    let a = TopicArgs::default().find_partitions(session, std::slice::from_ref(&args.a))?;
    let b = TopicArgs::default().find_partitions(session, std::slice::from_ref(&args.b))?;
    if session.has_failed() && (a.is_empty() || b.is_empty()) {
        return Ok(());
    }
    let watcher = &mut PartitionWatcher::new(a.iter().chain(&b));
    match (&a[..], &b[..], directories::pair_partitions([(&args.a, &a), (&args.b, &b)])) {
        (.., Some(pairs)) if pairs.len() == 1 || !is_single_log_comparison(&a, &b, args) => {
            directories::compare_and_print(session, watcher, &pairs, args)?
        }
        ([a], [b], _) => compare_two_logs(session, watcher, a, b, args)?,
        _ => {
            let why = "does not correspond to the other path; pass two directories of the same \
                       level or, to compare single logs, one on each side";
            return Err(Failure::unusable_path(&args.b, why));
        }
    }
    if args.a.is_dir() && args.b.is_dir() {
        session.print_diagnostic(
            "not compared: names, settings, users, consumer groups and consumer offsets",
        )?;
    }
    Ok(())
}

/// Whether each path holds exactly one log, and the two are to be compared even if their ids
/// differ. The exception is `--shared` with two data directories: there, different ids mean that
/// one partition was deleted and an unrelated one was created.
fn is_single_log_comparison(a: &[Partition], b: &[Partition], args: &DiffArgs) -> bool {
    let has_catalog = |path: &Path| path.join(CATALOG_FILE).exists();
    a.len() == 1 && b.len() == 1 && !(args.shared && has_catalog(&args.a) && has_catalog(&args.b))
}

fn compare_two_logs(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    a: &Partition,
    b: &Partition,
    args: &DiffArgs,
) -> Result<(), Failure> {
    let pair = [Some(a), Some(b)];
    let outcome = match watcher.incarnation_change_cause(a, b) {
        Some(_) => PartitionReadOutcome::Completed(None),
        None => watcher.read_unless_replaced(session, pair, |session, pair| {
            compare_by_bytes(session, pair, args)
        })?,
    };
    let PartitionReadOutcome::Completed(Some((compared, not_compared))) = outcome else {
        return directories::compare_and_print(
            session,
            watcher,
            &[(Path::new(""), pair)].into(),
            args,
        );
    };
    let is_equal = session.is_exit_code_zero() && not_compared.is_empty();
    if args.json {
        let document = DiffJson {
            not_compared: &not_compared,
            shared_equal: args.shared.then(|| session.is_exit_code_zero()),
            ..DiffJson::new(is_equal, compared)
        };
        return Ok(json::write_line(&mut session.out, &document)?);
    }
    match &compared {
        (bytes, None) if is_equal => writeln!(session.out, "identical, {bytes} bytes")?,
        (bytes, None) if session.is_exit_code_zero() => {
            writeln!(session.out, "all {bytes} compared bytes match")?
        }
        (bytes, None) => writeln!(session.out, "incomplete comparison; {bytes} bytes match")?,
        (bytes, Some((a, b))) => by_bytes::print_difference(session, *bytes, a, b)?,
    }
    Ok(not_compared.iter().try_for_each(|it| writeln!(session.out, "{it}"))?)
}

/// Compares the bytes of two logs. Returns `None` if they must be compared by offset instead.
fn compare_by_bytes(
    session: &mut Session,
    pair: [Option<&PartitionSnapshot>; 2],
    args: &DiffArgs,
) -> Result<Option<(CommonPrefixLenAndDifference, Vec<EvictedRange>)>, Failure> {
    let both_have_manifests = pair.iter().flatten().all(|it| it.manifest.is_some());
    let pair = pair.map(|side| Some(&side?.partition));
    let [Some(a), Some(b)] = pair else { return Ok(None) };
    // The bytes of a log include its deleted messages.
    if [a, b].iter().any(|it| visible_start(it) > 0) && !a.has_export() && !b.has_export() {
        return Ok(None);
    }
    let Some(compared) = by_bytes::compare(session, a, b)? else { return Ok(None) };
    if let Some((left, right)) = &compared.1 {
        // Retention, eviction and journals change which batches are in an engine's segments, so
        // segments that start or end at different offsets are compared by offset.
        let has_ended = left.ended || right.ended;
        if a.has_export() || b.has_export() {
            if args.shared {
                session.print_diagnostic(
                    "warning: --shared has no effect on an export; compare its sources",
                )?;
            }
        } else if args.shared
            || both_have_manifests && (has_ended || !by_bytes::have_same_first_offset(a, b))
        {
            return Ok(None);
        }
        session.record_damage();
    }
    session.offset_gaps_by_partition = Some(Default::default());
    report_offsets_not_in_segments(session, a)?;
    report_offsets_not_in_segments(session, b)?;
    flag_unexplained_gaps_as_damage(session, pair);
    Ok(Some((compared, EvictedRange::of_pair(pair))))
}

fn report_offsets_not_in_segments(
    session: &mut Session,
    partition: &Partition,
) -> Result<(), Failure> {
    if !partition.has_all_segments {
        return Ok(());
    }
    let backlog = Backlog::read(session, partition)?;
    backlog.report_omitted_by_command(session, partition, "diff")?;
    let selection = Selection::everything().for_partition(partition);
    let mut coverage = OffsetGapDetector::new(partition, &backlog, &selection, Order::Forwards);
    for segment in &partition.segments {
        let mut messages = 0;
        let walked = segment.open(session.file_access).and_then(|mut source| {
            for_each_header(&mut source, |_, header| messages += u64::from(header.message_count))
        });
        let is_counted = walked.is_ok_and(|it| it.format_error.is_none());
        coverage.record_segment(session, segment, is_counted.then_some(messages))?;
    }
    coverage.finish(session)
}
