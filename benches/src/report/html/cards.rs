//! The cards at the top of the page: one per phase, with its main figure, its share of the baseline
//! and its latencies.

use std::fmt::Write;

use serde_json::Value;

use super::charts::Phase;
use super::markup::{escape, figure, quantity, text};
use crate::report::summary::Summary;
use crate::units::{percent, scaled};

const NOTE: &str = "<p class=\"note\">Rates and baselines are medians over the rounds. \
                    A higher percentage is better.</p>\n";

/// All cards; nothing if no phase was measured.
pub(super) fn cards(run: &Value, phases: &[Phase<'_>]) -> String {
    if phases.is_empty() {
        return String::new();
    }
    let cards: String = phases.iter().map(|phase| card(run, phase)).collect();
    format!("<div class=\"cards\">\n{cards}</div>\n{NOTE}")
}

fn card(run: &Value, phase: &Phase<'_>) -> String {
    let Phase { name, colour, json } = phase;
    let unit = text(json, "/figure/unit");
    let summary = Summary::of(run, name);
    let (result, result_unit) = scaled(summary.engine.unwrap_or(f64::NAN), unit);
    let result_unit = escape(result_unit);
    let is_time = json["figure"]["lower_is_better"] == true;
    let mut card = format!(
        "<div class=\"card\"><h3>{}</h3><div class=\"big\">{result} \
         <small>{result_unit}{}</small></div>\n",
        escape(name),
        if is_time { ", median" } else { "" },
    );
    if let Some(raw) = summary.raw {
        let _ = writeln!(
            card,
            "<div class=\"meter\"><span class=\"b{colour}\" style=\"width:{:.1}%\"></span></div>\
             <p>{} % of raw speed ({}){}</p>{}",
            (raw.fraction * 100.0).clamp(0.0, 100.0),
            figure(raw.fraction * 100.0),
            quantity(Some(raw.baseline), unit),
            if json["loop"] == "open" { ", limited by --rate" } else { "" },
            raw.interval_95.map(interval).unwrap_or_default(),
        );
    }
    if let Some(matched) = summary.matched {
        let (share, rate) = (percent(matched.fraction), quantity(Some(matched.baseline), unit));
        let _ = writeln!(card, "<p>{share} of matched ({rate})</p>");
    }
    if let Some(synced) = summary.with_sync {
        let [rate, raw] = [synced.engine, synced.baseline].map(|rate| quantity(Some(rate), unit));
        let share = percent(synced.fraction);
        let _ = writeln!(card, "<p>With the final sync: {rate}, {share} of raw ({raw})</p>");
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
    let latency = |key: &str| quantity(json["latency_us"][key].as_f64(), "us");
    let _ = writeln!(
        card,
        // A figure stays with its name where the line breaks.
        "<p>p50\u{a0}{}, p99\u{a0}{}, p99.9\u{a0}{}, max\u{a0}{}</p><p \
         class=\"note\">{}</p></div>",
        latency("p50"),
        latency("p99"),
        latency("p999"),
        latency("max"),
        escape(text(json, "/operation")),
    );
    card
}

fn interval((low, high): (f64, f64)) -> String {
    format!("<p class=\"note\">95 % interval: {} to {}</p>", figure(low * 100.0), percent(high))
}
