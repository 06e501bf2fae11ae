//! Collects the notes and warnings that are stored in JSON results.

use std::collections::BTreeMap;

use serde_json::Value;

pub(super) fn of_run(run: &Value) -> impl Iterator<Item = &str> {
    ["notes", "doubts"]
        .into_iter()
        .filter_map(|key| run[key].as_array())
        .flatten()
        .filter_map(Value::as_str)
}

/// The warnings of `scale` or `sweep`. Those that all runs share come first and appear once; each
/// of the others names its run.
pub(crate) fn of_series(points: &[Value]) -> Vec<String> {
    let mut counts = BTreeMap::new();
    for warning in points.iter().flat_map(of_run) {
        *counts.entry(warning).or_insert(0) += 1;
    }
    let is_shared = |warning: &&str| counts[warning] == points.len();
    let shared = points.iter().take(1).flat_map(of_run).filter(is_shared);
    let mut warnings: Vec<_> = shared.map(str::to_owned).collect();
    for point in points {
        let own = of_run(point).filter(|warning| !is_shared(warning));
        warnings.extend(own.map(|warning| format!("{}: {warning}", label(point))));
    }
    warnings
}

fn label(point: &Value) -> String {
    let part =
        |key: &str| Some(format!("{} {}", key.trim_end_matches("_messages"), point[key].as_u64()?));
    let keys = ["shards", "batch_messages", "partitions", "readers"];
    keys.into_iter().filter_map(part).collect::<Vec<_>>().join(", ")
}
