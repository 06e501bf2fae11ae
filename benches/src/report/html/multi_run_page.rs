//! The page of `run scale` or `run sweep`, whose JSON is an array with one element per run.

use serde_json::Value;

use super::markup::key_value_table;
use super::{html_document, page_header, series_charts, warning_paragraph};
use crate::report::warnings;
use crate::run::preset::Preset;

/// Infers from their JSON keys whether these results come from `corelog-bench run scale` or
/// `corelog-bench run sweep`. Results of releases before 0.1.4 do not name the preset.
pub(crate) fn detect_preset(points: &[Value]) -> Option<Preset> {
    let all_have = |key: &str| {
        !points.is_empty() && points.iter().all(|it| it[key].is_u64() && it["append"].is_object())
    };
    all_have("shards").then_some(Preset::Scale).or(all_have("readers").then_some(Preset::Sweep))
}

pub(crate) fn render_page(preset: Preset, points: &[Value]) -> String {
    let complete = warnings::completed_runs(points);
    let (title, charts) = match preset {
        Preset::Scale => ("Corelog scaling", series_charts::scale_charts(complete)),
        _ => ("Corelog sweep", series_charts::sweep_charts(complete)),
    };
    let first = points.first().unwrap_or(&Value::Null);
    let warnings: String =
        warnings::warnings_of_run_series(points).iter().map(|it| warning_paragraph(it)).collect();
    let machine = match &first["machine"] {
        Value::Null => {
            warning_paragraph("This result records neither the machine nor any warnings.")
        }
        known => {
            format!("<section><h2>Machine</h2>\n{}</section>\n", key_value_table(known, "unknown"))
        }
    };
    html_document(title, &[page_header(title, first), charts, warnings, machine].concat())
}
