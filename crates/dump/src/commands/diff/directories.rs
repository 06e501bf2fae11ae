//! Compares two directories of partitions, such as a data directory and its backup, and reports on
//! each pair.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use schemars::JsonSchema;
use serde::Serialize;

use super::DiffJson;
use super::args::DiffArgs;
use super::by_bytes::{self, CommonPrefixLenAndDifference};
use super::by_offset::{
    self, ComparisonByOffset, DifferenceKind, DifferingRange, OutOfRangeReason,
};
use crate::failure::{EscapedPath, Failure};
use crate::output::json;
use crate::output::line_wrap::WrappedLine;
use crate::output::style::{Colour, Style};
use crate::output::topic_names::TopicNames;
use crate::output::units::PluralizedCount;
use crate::scan::journal::directory::Journals;
use crate::scan::partition_identity::IncarnationChangeCause;
use crate::scan::partition_watcher::{PartitionReadOutcome, PartitionWatcher};
use crate::session::Session;
use crate::source::discover::Partition;

/// A partition of A and the corresponding partition of B.
type PartitionPair<'a> = [Option<&'a Partition>; 2];

/// The partitions of A and B by their relative path.
pub(super) type PartitionPairsByPath<'a> = BTreeMap<&'a Path, PartitionPair<'a>>;

/// Why the messages of a pair were not compared with each other. `differences` then lists the
/// offsets of each side.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum ComparisonSkipReason {
    DifferentTopics,
    DifferentPartitions,
    Purged,
    DifferentIncarnations,
    ReplacedDuringRun,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct PartitionPairReport<'a> {
    /// Relative to A and B.
    path: String,
    #[serde(flatten)]
    names: Option<&'a TopicNames>,
    #[serde(flatten)]
    comparison: ComparisonByOffset,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<ComparisonSkipReason>,
    #[serde(skip)]
    pair: PartitionPair<'a>,
}

/// Pairs the partitions of both sides by their relative paths. Returns `None` unless all partitions
/// are at the same depth below the two paths.
pub(super) fn pair_partitions<'a>(
    sides: [(&Path, &'a [Partition]); 2],
) -> Option<PartitionPairsByPath<'a>> {
    let mut pairs = PartitionPairsByPath::new();
    for (side, (root, partitions)) in sides.into_iter().enumerate() {
        for partition in partitions {
            let path = partition.dir.strip_prefix(root).ok()?;
            pairs.entry(path).or_default()[side] = Some(partition);
        }
    }
    let mut depths = pairs.keys().map(|path| path.components().count());
    let depth = depths.next();
    (depth != Some(0) && depths.all(|other| Some(other) == depth)).then_some(pairs)
}

pub(super) fn compare_and_print(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    pairs: &PartitionPairsByPath<'_>,
    args: &DiffArgs,
) -> Result<(), Failure> {
    let mut all = Vec::new();
    let mut first = None;
    for (path, pair) in pairs {
        let report = compare_partition_pair(session, watcher, path, *pair)?;
        if args.json {
            if first.is_none() && !report.comparison.differences.is_empty() {
                first = first_difference(session, watcher, *pair, false)?;
            }
        } else {
            // If there is only one log, also print its first differing byte, as when the partition
            // directories are named directly.
            if pairs.len() == 1
                && report.comparison.has_conflict
                && let Some((bytes, Some((a, b)))) =
                    first_difference(session, watcher, *pair, true)?
            {
                by_bytes::print_difference(session, bytes, &a, &b)?;
            }
            report.print(session)?;
        }
        all.push(report);
    }
    let comparisons = || all.iter().map(|it| &it.comparison);
    let is_clean = session.is_exit_code_zero();
    let unequal = comparisons().filter(|it| !it.differences.is_empty()).count();
    if unequal > 0 && !args.shared {
        session.record_damage();
    }
    let is_equal =
        is_clean && unequal == 0 && all.iter().all(PartitionPairReport::were_all_messages_read);
    let differing = match args.shared {
        true => comparisons().filter(|it| it.has_conflict).count(),
        false => unequal,
    };
    let bytes = comparisons().map(|it| it.identical_bytes).sum();
    if args.json {
        let document = DiffJson {
            not_compared: match &all[..] {
                [only] if only.path.is_empty() => &only.comparison.not_compared,
                _ => &[],
            },
            shared_equal: Some(is_clean),
            partitions: Some(&all),
            ..DiffJson::new(is_equal, first.unwrap_or((bytes, None)))
        };
        return Ok(json::write_line(&mut session.out, &document)?);
    }
    if is_equal && all.len() == 1 {
        return Ok(writeln!(session.out, "identical, {bytes} bytes")?);
    }
    let messages: u64 = comparisons().map(|it| it.identical_messages).sum();
    let partitions = PluralizedCount(all.len() as u64, "partition");
    let matching = format!("{partitions}; {messages} messages match");
    let mut verdict = match differing {
        0 if is_equal => format!("identical logs in {matching}"),
        _ if is_clean && messages == 0 => format!("no messages to compare in {partitions}"),
        _ if is_clean => format!("all {messages} compared messages match in {partitions}"),
        0 => format!("incomplete comparison of {matching}"),
        count => format!("logs differ in {count} of {matching}"),
    };
    let skipped = all.iter().filter(|it| it.skipped.is_some()).count() as u64;
    if skipped > 0 && !is_equal {
        verdict += &format!("; {} not compared", PluralizedCount(skipped, "partition"));
    }
    let style = if is_clean { Style::default() } else { session.style };
    writeln!(session.out, "{}", style.paint(Colour::Error, verdict))?;
    if is_clean && !session.is_exit_code_zero() {
        session.print_diagnostic(
            "the logs cover different offsets; with --shared, that is not a difference",
        )?;
    }
    Ok(())
}

fn compare_partition_pair<'a>(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    path: &Path,
    pair: PartitionPair<'a>,
) -> Result<PartitionPairReport<'a>, Failure> {
    for partition in pair.into_iter().flatten() {
        Journals::for_partition(session, partition)?.report_losses(session)?;
    }
    let replacement =
        pair[0].zip(pair[1]).and_then(|(a, b)| watcher.incarnation_change_cause(a, b));
    let mut skipped = replacement.map(|it| match it {
        IncarnationChangeCause::TopicRecreated => ComparisonSkipReason::DifferentTopics,
        IncarnationChangeCause::PartitionRecreated => ComparisonSkipReason::DifferentPartitions,
        IncarnationChangeCause::Purged => ComparisonSkipReason::Purged,
        IncarnationChangeCause::Unknown => ComparisonSkipReason::DifferentIncarnations,
    });
    // If one side's partition is created, purged or deleted during the read, retry with only the
    // other side.
    let mut remaining = pair;
    let comparison =
        loop {
            let outcome = watcher.read_unless_replaced(session, remaining, |session, [a, b]| {
                match replacement {
                    Some(_) => Ok(by_offset::compare(session, [a, None])?
                        .merge(by_offset::compare(session, [None, b])?)),
                    None => by_offset::compare(session, [a, b]),
                }
            })?;
            match outcome {
                PartitionReadOutcome::Completed(comparison) => break comparison,
                PartitionReadOutcome::PartitionReplaced(side) => {
                    (remaining[side], skipped) =
                        (None, Some(ComparisonSkipReason::ReplacedDuringRun))
                }
            }
        };
    let names = pair.into_iter().find_map(|side| side?.names.as_deref());
    Ok(PartitionPairReport {
        path: path.to_string_lossy().into(),
        names,
        comparison,
        skipped,
        pair,
    })
}

/// Finds the first byte in which the segments of `pair` differ. Returns `None` if a side is absent
/// or is deleted before it is read. If `only_if_aligned` is set, also returns `None` if the sides
/// start at different offsets.
fn first_difference(
    session: &mut Session,
    watcher: &mut PartitionWatcher<'_>,
    pair: PartitionPair<'_>,
    only_if_aligned: bool,
) -> Result<Option<CommonPrefixLenAndDifference>, Failure> {
    let outcome = watcher.read_unless_replaced(session, pair, |session, pair| match pair {
        [Some(a), Some(b)]
            if !only_if_aligned || by_bytes::have_same_first_offset(&a.partition, &b.partition) =>
        {
            by_bytes::compare(session, &a.partition, &b.partition)
        }
        _ => Ok(None),
    })?;
    Ok(if let PartitionReadOutcome::Completed(compared) = outcome { compared } else { None })
}

impl PartitionPairReport<'_> {
    fn were_all_messages_read(&self) -> bool {
        self.comparison.not_compared.is_empty()
            && self.skipped != Some(ComparisonSkipReason::ReplacedDuringRun)
    }

    fn print(&self, session: &mut Session) -> Result<(), Failure> {
        let names = TopicNames::in_parentheses(self.names);
        let subject = format!("{}{names}", EscapedPath(Path::new(&self.path)));
        let mut print = |details: String| match self.path.is_empty() {
            true => writeln!(session.out, "{details}"),
            false => writeln!(session.out, "{}", WrappedLine(subject.clone(), details)),
        };
        if let Some(skipped) = self.skipped {
            print(format!("not compared: {}", self.describe_skip_reason(skipped)))?;
        }
        for DifferingRange { kind, from, to, outside } in &self.comparison.differences {
            let (what, other) = match kind {
                DifferenceKind::OnlyInA => ("are only in A", "B"),
                DifferenceKind::OnlyInB => ("are only in B", "A"),
                DifferenceKind::Different => ("differ", ""),
            };
            let why = match outside {
                _ if self.skipped.is_some() => format!(" ({other} does not have this log)"),
                Some(OutOfRangeReason::BeforeStart) => format!(" ({other} no longer retains them)"),
                Some(OutOfRangeReason::AfterEnd) => format!(" ({other} ends before them)"),
                Some(OutOfRangeReason::NoPartition) => format!(" ({other} has no such partition)"),
                None => String::new(),
            };
            print(format!("offsets {from} to {} {what}{why}", to - 1))?;
        }
        for evicted in &self.comparison.not_compared {
            print(evicted.to_string())?;
        }
        if self.comparison.more_differences {
            print("further differences are not listed".to_owned())?;
        }
        Ok(())
    }

    fn describe_skip_reason(&self, skipped: ComparisonSkipReason) -> String {
        let text = match (skipped, self.pair.map(|side| side?.names.as_ref())) {
            (ComparisonSkipReason::DifferentTopics, [Some(a), Some(b)])
                if a.to_string() != b.to_string() =>
            {
                return format!("different topics with the same id, {a} in A and {b} in B");
            }
            (ComparisonSkipReason::DifferentTopics, _) => {
                "different topics; one was deleted, and the other got its id"
            }
            (ComparisonSkipReason::DifferentPartitions, _) => {
                "different partitions; one was removed, and the other got its id"
            }
            (ComparisonSkipReason::Purged, _) => "the topic was purged on one side",
            (ComparisonSkipReason::DifferentIncarnations, _) => {
                "the partition was purged, or deleted and created again, on one side"
            }
            (ComparisonSkipReason::ReplacedDuringRun, _) => {
                "the partition was created, purged or deleted during the comparison"
            }
        };
        text.to_owned()
    }
}
