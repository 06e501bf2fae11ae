//! The report on the repair of one partition, as JSON and as text.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_format::names::MANIFEST_FILE;
use corelog_format::{Manifest, Mark, gap_file_name, index_file_name, segment_file_name};
use schemars::JsonSchema;
use serde::Serialize;

use super::plan::{ContiguousBatchRun, Deferral, FileReplacement, RepairPlan};
use crate::commands::verify::partition_report::OffsetRange;
use crate::failure::EscapedPath;
use crate::output::topic_names::TopicNames;

/// The repair plan for a partition, and the result of applying it.
#[derive(Debug)]
pub(super) struct PartitionRepairReport {
    pub(super) dir: PathBuf,
    pub(super) names: Option<Arc<TopicNames>>,
    pub(super) plan: RepairPlan,
    /// The paths of the quarantined files. `None` if nothing was changed.
    pub(super) quarantined: Option<Vec<PathBuf>>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct RepairJson<'a> {
    path: String,
    #[serde(flatten)]
    names: Option<&'a TopicNames>,
    applied: bool,
    actions: Vec<Action<'a>>,
    /// The offsets that no batch holds after the repair.
    lost: &'a [OffsetRange],
    /// The problems that the repair leaves unresolved.
    left: &'a [String],
    quarantined: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case")]
enum Action<'a> {
    /// The file is truncated.
    Cut(Replacement<'a>),
    /// The file is replaced by its readable parts.
    Salvage(Replacement<'a>),
    /// Nothing of the file is readable.
    Quarantine(Replacement<'a>),
    RebuildIndex {
        path: String,
    },
    CreateSegment {
        path: String,
    },
    MoveMark {
        path: String,
        segment: u64,
        position: u64,
        next_offset: u64,
    },
    RecordGap {
        path: String,
    },
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Replacement<'a> {
    path: String,
    why: &'a str,
    bytes: u64,
    segments: Vec<SalvagedSegment>,
}

/// Bytes of the original that become a segment.
#[derive(Serialize, JsonSchema)]
struct SalvagedSegment {
    file: String,
    from_position: u64,
    to_position: u64,
    batches: u64,
    first_offset: u64,
    last_offset: u64,
}

fn lossy(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl PartitionRepairReport {
    pub(super) fn json(&self) -> RepairJson<'_> {
        let plan = &self.plan;
        let path = |name: &str| lossy(&self.dir.join(name));
        let mut actions = Vec::from_iter(plan.replacements.iter().map(replacement_action));
        for &log in &plan.segments_to_reindex {
            actions.push(Action::RebuildIndex { path: path(&index_file_name(log)) });
        }
        if let Some(base) = plan.new_empty_segment_offset {
            actions.push(Action::CreateSegment { path: path(&segment_file_name(base)) });
        }
        if let Some(Mark { segment, position, next_offset, .. }) =
            plan.new_manifest.map(|it| it.mark)
        {
            actions.push(Action::MoveMark {
                path: path(MANIFEST_FILE),
                segment,
                position,
                next_offset,
            });
        }
        for gap in &plan.gap_files_to_create {
            actions.push(Action::RecordGap { path: path(&gap_file_name(gap)) });
        }
        RepairJson {
            path: lossy(&self.dir),
            names: self.names.as_deref(),
            applied: self.quarantined.is_some(),
            actions,
            lost: &plan.lost_offsets,
            left: &plan.unresolved_problems,
            quarantined: self.quarantined.iter().flatten().map(|path| lossy(path)).collect(),
        }
    }
}

fn replacement_action(file: &FileReplacement) -> Action<'_> {
    let segments = file.salvaged_runs.iter().map(|run| SalvagedSegment {
        file: segment_file_name(run.offsets.start),
        from_position: run.byte_range.start,
        to_position: run.byte_range.end,
        batches: run.batches,
        first_offset: run.offsets.start,
        last_offset: run.offsets.end - 1,
    });
    let action = match &file.salvaged_runs[..] {
        [] => Action::Quarantine,
        [run] if run.byte_range.start == 0 && run.offsets.start == file.offset_in_name => {
            Action::Cut
        }
        _ => Action::Salvage,
    };
    let segments = segments.collect();
    action(Replacement {
        path: lossy(&file.path),
        why: &file.reason,
        bytes: file.original_len,
        segments,
    })
}

impl Display for PartitionRepairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = &self.plan;
        let state = match (plan.deferral, &self.quarantined) {
            (Some(Deferral::ToBroker), _) => "damaged, left for the broker to repair",
            (Some(Deferral::ToOperator), _) => {
                "damaged, left unchanged because the end of the log depends on a misplaced file"
            }
            _ if plan.is_empty() => "nothing to repair",
            (None, None) => "needs repair; run with --apply to make these changes",
            (None, Some(_)) => "repaired",
        };
        let names = TopicNames::in_parentheses(self.names.as_deref().filter(|_| plan.is_needed()));
        writeln!(f, "{}{names}: {state}", EscapedPath(&self.dir))?;
        for FileReplacement { path, original_len, salvaged_runs, reason, .. } in &plan.replacements
        {
            let path = EscapedPath(path);
            writeln!(f, "    {path}: {reason}")?;
            writeln!(f, "    {path}: quarantine the original ({original_len} bytes)")?;
            for ContiguousBatchRun { byte_range: kept, offsets, batches, .. } in salvaged_runs {
                let name = segment_file_name(offsets.start);
                write!(f, "    {path}: keep bytes {} to {} as {name}: ", kept.start, kept.end)?;
                writeln!(f, "{batches} batches, offsets {} to {}", offsets.start, offsets.end - 1)?;
            }
            if salvaged_runs.is_empty() {
                writeln!(f, "    {path}: no readable batches, so it is not replaced")?;
            }
        }
        for log in &plan.segments_to_reindex {
            writeln!(f, "    {}: rebuild the index", segment_file_name(*log))?;
        }
        if let Some(name) = plan.new_empty_segment_offset.map(segment_file_name) {
            writeln!(f, "    {name}: create an empty segment so that no offset is reused")?;
        }
        for name in plan.gap_files_to_create.iter().map(gap_file_name) {
            writeln!(f, "    {name}: record the gap so that consumers can continue after it")?;
        }
        if let Some(Manifest { mark, .. }) = plan.new_manifest {
            write!(f, "    manifest: move the durable mark to byte {} of ", mark.position)?;
            writeln!(f, "{}, next offset {}", segment_file_name(mark.segment), mark.next_offset)?;
        }
        for range in &plan.lost_offsets {
            writeln!(f, "    {range} cannot be recovered")?;
        }
        plan.unresolved_problems.iter().try_for_each(|line| writeln!(f, "    {line}"))?;
        let mut quarantined = self.quarantined.iter().flatten();
        quarantined.try_for_each(|path| writeln!(f, "    quarantined: {}", EscapedPath(path)))
    }
}
