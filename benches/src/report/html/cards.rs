//! The cards at the top of the page: one per phase, with its main figure, its share of the baseline
//! and its latencies.

use std::fmt::Write;

use serde_json::Value;

use super::charts::Phase;
use super::markup::{escape, figure, number, quantity, scaled, text};
use crate::report::json::ratio_key;
use crate::stats::including;

const NOTE: &str = "<p class=\"note\">Results and baselines are medians over the rounds. \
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
    let (result, result_unit) = scaled(number(json, "/figure/engine").unwrap_or(f64::NAN), unit);
    let is_time = json["figure"]["lower_is_better"] == true;
    let mut card = format!(
        "<div class=\"card\"><h3>{}</h3><div class=\"big\">{result} \
         <small>{result_unit}{}</small></div>\n",
        escape(name),
        if is_time { ", median" } else { "" },
    );
    if let Some(share) = number(json, "/figure/of_ceiling") {
        let _ = writeln!(
            card,
            "<div class=\"meter\"><span class=\"b{colour}\" style=\"width:{:.1}%\"></span></div>\
             <p>{} % of raw speed ({}){}</p>{}",
            (share * 100.0).clamp(0.0, 100.0),
            figure(share * 100.0),
            quantity(number(json, "/figure/ceiling"), unit),
            if json["loop"] == "open" { ", limited by --rate" } else { "" },
            interval(run, name, is_time, share).unwrap_or_default(),
        );
    }
    if let Some(ratio) = number(json, "/matched/ratio") {
        let (share, rate) =
            (figure(ratio * 100.0), quantity(number(json, "/matched/mb_per_s"), "MB/s"));
        let _ = writeln!(card, "<p>{share} % of matched ({rate})</p>");
    }
    if let Some(rate) = number(json, "/with_sync/mb_per_s") {
        let raw = quantity(number(json, "/with_sync/ceiling_mb_per_s"), "MB/s");
        let _ = writeln!(
            card,
            "<p>With the final sync: {} (raw {raw})</p>",
            quantity(Some(rate), "MB/s")
        );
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

/// The confidence interval of a phase's share. The JSON has it as engine divided by baseline.
fn interval(run: &Value, name: &str, is_time: bool, share: f64) -> Option<String> {
    let ratios = &run["ratio_interval_95"][ratio_key(name)];
    let (low, high) = (ratios[0].as_f64()?, ratios[1].as_f64()?);
    let shares = if is_time { (high.recip(), low.recip()) } else { (low, high) };
    let (low, high) = including(shares, share);
    Some(format!(
        "<p class=\"note\">95 % interval: {} to {} %</p>",
        figure(low * 100.0),
        figure(high * 100.0)
    ))
}
