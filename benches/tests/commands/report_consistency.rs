//! Tests that all report formats show the same value for a metric.

use std::fs;

use crate::support::{empty_test_dir, read_json, run_bench};

/// The text between the first `start` and the next `end`.
fn text_between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let found = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("no `{start}` in {text}")).0
}

/// Parses a displayed time into microseconds, or a percentage into a fraction.
fn parse_time_or_percentage(shown: &str) -> f64 {
    let (number, unit) = shown.split_once(' ').unwrap();
    let factors = [("%", 0.01), ("us", 1.0), ("ms", 1e3), ("s", 1e6)];
    let (_, factor) = factors.iter().find(|(name, _)| *name == unit).unwrap();
    number.replace(',', "").parse::<f64>().unwrap() * factor
}

#[test]
fn text_html_compare_and_json_show_the_same_values() {
    let dir = empty_test_dir("figures");
    let flags =
        "run --total 1M --rounds 2 --batch-messages 9 --durable-samples 5 --json a --html page";
    let text = run_bench(&dir, flags, 0);
    let page = fs::read_to_string(dir.join("page")).unwrap().replace('\u{a0}', " ");
    let run = read_json(&dir.join("a"));
    let compared = run_bench(&dir, "compare a a --verbose", 0);
    let briefly_compared = run_bench(&dir, "compare a a", 0);
    let cell = |title, column| {
        let cells = text_between(&text, title, "\n").split("  ").map(str::trim);
        cells.filter(|cell| !cell.is_empty()).nth(column).unwrap()
    };
    let max_us = |phase: &str| run[phase]["latency_us"]["max"].as_f64();
    let slowest = if max_us("durable") > max_us("append") { "durable" } else { "append" };
    let append = "append with the final sync";
    let durable = "single durable append, p50";
    for (key, shown) in [
        ("durable.latency_us.p50", cell(durable, 0)),
        ("ratio.append", cell(append, 2)),
        ("append.latency_us.p99", cell(append, 3)),
        (
            &format!("{slowest}.latency_us.max"),
            text_between(&text, "The slowest append took ", ".\n"),
        ),
        ("ratio.poll", cell("cold poll", 2)),
    ] {
        let value = key.split('.').fold(&run, |value, key| &value[key]).as_f64().unwrap();
        assert!(
            (parse_time_or_percentage(shown) / value - 1.0).abs() < 0.0051,
            "{key}: {shown} for {value}"
        );
        assert!(page.contains(shown), "{key}: {shown}");
        assert!(text_between(&compared, &format!("{key} "), "\n").contains(shown), "{compared}");
        assert!(briefly_compared.contains(shown), "{key}: {briefly_compared}");
    }
    assert!(!text.contains("burst") && !briefly_compared.contains("burst"), "{text}");
    let share = cell(durable, 2);
    let ratio = run["ratio"]["durable_p50"].as_f64().unwrap();
    assert!((parse_time_or_percentage(share) * ratio - 1.0).abs() < 0.0051, "{share} for {ratio}");
    assert!(page.contains(share) && briefly_compared.contains(share), "{briefly_compared}");
}
