//! Collects the notes and warnings that are stored in JSON results.

use std::collections::BTreeMap;

use serde_json::Value;

const TIME_LIMIT_WARNING: &str =
    "The run reached its time limit, so it has fewer rounds than planned.";

pub(crate) fn is_interrupted(run: &Value) -> bool {
    run["ended"] == "interrupted"
}

/// Returns the per-run results of `corelog-bench run scale` or `corelog-bench run sweep`, without
/// the last one if that run was interrupted.
pub(super) fn completed_runs(points: &[Value]) -> &[Value] {
    &points[..points.len() - usize::from(points.last().is_some_and(is_interrupted))]
}

pub(crate) fn warnings_of_run(run: &Value) -> impl Iterator<Item = &str> {
    ["notes", "doubts"]
        .into_iter()
        .filter_map(|key| run[key].as_array())
        .flatten()
        .filter_map(Value::as_str)
        .chain((run["ended"] == "time_limit").then_some(TIME_LIMIT_WARNING))
}

/// Returns the warnings of a benchmark that consists of several runs. Warnings common to all runs
/// come first and appear once. Each other warning is labelled with its run.
pub(crate) fn warnings_of_run_series(all: &[Value]) -> Vec<String> {
    let points = completed_runs(all);
    let mut counts = BTreeMap::new();
    for warning in points.iter().flat_map(warnings_of_run) {
        *counts.entry(warning).or_insert(0) += 1;
    }
    let is_shared = |warning: &&str| counts[warning] == points.len();
    let shared = points.iter().take(1).flat_map(warnings_of_run).filter(is_shared);
    let partial = all.get(points.len()).map(|last| {
        let complete = points.len();
        let planned = &last["series"]["planned_rows"];
        format!("The series was interrupted after {complete} of {planned} runs, so it is partial.")
    });
    let mut warnings: Vec<_> = partial.into_iter().chain(shared.map(str::to_owned)).collect();
    for point in points {
        let own = warnings_of_run(point).filter(|warning| !is_shared(warning));
        warnings.extend(own.map(|warning| format!("{}: {warning}", label_of_run(point))));
    }
    warnings
}

fn label_of_run(point: &Value) -> String {
    let part =
        |key: &str| Some(format!("{} {}", key.trim_end_matches("_messages"), point[key].as_u64()?));
    let keys = ["shards", "batch_messages", "partitions", "readers"];
    keys.into_iter().filter_map(part).collect::<Vec<_>>().join(", ")
}
