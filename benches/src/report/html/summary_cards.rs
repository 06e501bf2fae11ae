//! The cards at the top of the page. Each shows one phase's main figure, its share of the raw I/O
//! baseline and its p99. A collapsed second set has the other baselines and percentiles.

use std::fmt::Write;

use serde_json::Value;

use super::charts::PhaseView;
use super::markup::{escape, format_number, quantity_html, string_at_json_pointer};
use crate::report::headline::{Headline, findings};
use crate::report::summary::{
    BaselineComparison, PhaseSummary, sync_counts_line, unsynced_rate_label_prefix,
};
use crate::units::{format_percent, number_and_unit};

const FOOTNOTE_HTML: &str = "<p class=\"note\">Rates and baselines are medians over the rounds. \
                    A higher percentage is better.</p>\n";

/// Renders the main cards and the sentences below them. Returns an empty string if no phase was
/// measured.
pub(super) fn render_summary_cards(run: &Value, phases: &[PhaseView<'_>]) -> String {
    if phases.is_empty() {
        return String::new();
    }
    let cards: String = phases.iter().map(|phase| render_main_card(run, phase)).collect();
    let findings = escape(&findings(run).join(" "));
    format!(
        "<div class=\"cards\">\n{cards}</div>\n<p class=\"findings\">{findings}</p>\n{FOOTNOTE_HTML}"
    )
}

/// Renders the collapsed cards. Returns an empty string if no phase was measured.
pub(super) fn render_detail_cards(run: &Value, phases: &[PhaseView<'_>]) -> String {
    if phases.is_empty() {
        return String::new();
    }
    let cards: String = phases.iter().map(|phase| render_detail_card(run, phase)).collect();
    format!(
        "<details><summary>Other baselines, intervals and percentiles</summary>\n\
         <div class=\"cards\">\n{cards}</div></details>\n"
    )
}

fn render_main_card(run: &Value, phase: &PhaseView<'_>) -> String {
    let Headline { title, unit, engine, raw, p99_us } = Headline::of_phase(run, phase.name);
    let (number, shown_unit) = number_and_unit(engine.unwrap_or(f64::NAN), unit);
    let mut card = format!(
        "<div class=\"card\"><h3>{}</h3><div class=\"big\">{number} <small>{}</small></div>\n",
        escape(title),
        escape(shown_unit),
    );
    if let Some(raw) = raw {
        let _ = writeln!(
            card,
            "<div class=\"meter\"><span class=\"b{}\" style=\"width:{:.1}%\"></span></div>\
             <p>{} of raw I/O ({})</p>",
            phase.colour_index,
            (raw.fraction * 100.0).clamp(0.0, 100.0),
            format_percent(raw.fraction),
            quantity_html(Some(raw.baseline), unit),
        );
    }
    card.extend(p99_us.map(|p99| format!("<p>p99 {}</p>", quantity_html(Some(p99), "us"))));
    card + "</div>\n"
}

fn render_detail_card(run: &Value, phase: &PhaseView<'_>) -> String {
    let PhaseView { name, json, .. } = phase;
    let unit = string_at_json_pointer(json, "/figure/unit");
    let summary = PhaseSummary::from_run_json(run, name);
    let synced = summary.with_sync.as_ref();
    let burst = unsynced_rate_label_prefix(name);
    let mut card = format!("<div class=\"card\"><h3>{}</h3>\n", escape(name));
    let compared = |prefix: &str, share: &BaselineComparison, baseline: &str| {
        format!(
            "<p>{prefix}{} of {baseline} ({}){}</p>{}\n",
            format_percent(share.fraction),
            quantity_html(Some(share.baseline), unit),
            if json["loop"] == "open" { ", limited by --rate" } else { "" },
            share.interval_95.map(confidence_interval_note).unwrap_or_default(),
        )
    };
    card.extend(synced.map(|synced| compared("", synced, "raw speed with its sync")));
    card.extend(
        summary
            .periodic_sync_baseline_comparison(json)
            .map(|(share, raw)| compared("", share, raw)),
    );
    card.extend(sync_counts_line(json).map(|line| format!("<p>{line}</p>\n")));
    if let Some(raw) = &summary.raw {
        let rate = synced.map(|_| format!("{burst}{}, ", quantity_html(Some(raw.engine), unit)));
        card += &compared(&rate.unwrap_or_default(), raw, "raw speed");
    }
    if let Some(matched) = &summary.matched {
        let share = format_percent(matched.fraction);
        let rate = quantity_html(Some(matched.baseline), unit);
        let _ = writeln!(card, "<p>{burst}{share} of matched ({rate})</p>");
    }
    if let Some(resource) = json["limit"]["resource"].as_str() {
        let limit = match resource {
            "iops" => "IOPS",
            "bandwidth" => "bandwidth",
            "cpu" => "CPU",
            _ => "cannot tell",
        };
        let _ = writeln!(card, "<p>Limit: {limit}</p>");
    }
    let latency = |key: &str| quantity_html(json["latency_us"][key].as_f64(), "us");
    let _ = writeln!(
        card,
        // Non-breaking spaces keep each value on the same line as its label.
        "<p>p50\u{a0}{}, p99\u{a0}{}, p99.9\u{a0}{}, max\u{a0}{}</p><p \
         class=\"note\">{}</p></div>",
        latency("p50"),
        latency("p99"),
        latency("p999"),
        latency("max"),
        escape(string_at_json_pointer(json, "/operation")),
    );
    card
}

fn confidence_interval_note((low, high): (f64, f64)) -> String {
    format!(
        "<p class=\"note\">95 % interval: {} to {}</p>",
        format_number(low * 100.0),
        format_percent(high)
    )
}
