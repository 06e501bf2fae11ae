//! Tests that the values in the HTML report are consistent with each other.

use std::fs;

use serde_json::{Value, json};

use crate::support::{empty_test_dir, run_bench};

/// Applies `change` to a result of an earlier release and returns its HTML page, with non-breaking
/// spaces replaced by ordinary ones.
fn render_page(name: &str, change: impl FnOnce(&mut Value)) -> String {
    let dir = empty_test_dir(name);
    let mut run = serde_json::from_str(include_str!("../../src/report/schema-1.json")).unwrap();
    change(&mut run);
    fs::write(dir.join("run.json"), run.to_string()).unwrap();
    run_bench(&dir, "report run.json --html run.html", 0);
    fs::read_to_string(dir.join("run.html")).unwrap().replace('\u{a0}', " ")
}

#[test]
fn latency_is_shown_as_a_percentage_of_baseline_speed_so_that_higher_is_better() {
    let page = render_page("page-share", |run| {
        run["ratio_interval_95"] = json!({"durable_p50": [1.25, 2.0]});
        run["durable"]["latency_us"]["p50"] = json!(140);
        run["append"]["with_sync"]["ratio_interval_95"] = json!([0.7, 0.8]);
        run["append"]["loop"] = json!("open");
    });
    assert!(!page.contains("lower is better"));
    for words in [
        "71.4 % of raw speed (100 us)</p>",
        "95 % interval: 50 to 80 %",
        "75 % of raw speed with its sync (600 MB/s), limited by --rate",
        "95 % interval: 70 to 80 %",
        "service time p50",
    ] {
        assert!(page.contains(words), "{words}");
    }
}

#[test]
fn the_only_median_latency_shown_for_durable_appends_is_the_overall_p50() {
    let page = render_page("page-median", |run| {
        run["durable"]["latency_us"]["p50"] = json!(4563);
        run["durable"]["figure"]["engine"] = json!(7777);
        run["durable"]["service_latency_us"]["p50"] = json!(7777);
        run["ceiling"]["sync_write_latency_us"]["p50"] = json!(7777);
    });
    assert!(page.contains("4.56 <small>ms<") && page.contains("p50 4.56 ms,"));
    assert!(!page.contains("7.78 ms") && !page.contains(">7777<"));
}

#[test]
fn the_html_page_shows_a_warning_with_its_advice() {
    let warning = "A round of append took 1.0 ms: too short for reliable MB/s. Raise --total.";
    assert!(render_page("page-advice", |run| run["doubts"] = json!([warning])).contains(warning));
}

#[test]
fn the_page_shows_results_before_warnings_and_times_in_readable_units() {
    let page = render_page("page-readable", |run| {
        run["doubts"] = json!(["A warning."]);
        run["append"]["matched"]["ratio"] = json!(0.485);
        run["append"]["with_sync"]["ratio_interval_95"] = json!([0.4, 0.6]);
    });
    assert!(page.find("% of raw I/O").unwrap() < page.find("A warning.").unwrap());
    // The sample is from a release that cannot tell whether appends saturate the disk.
    assert!(!page.contains("Appends saturate") && page.contains("Cold polls are limited"));
    assert!(!page.contains("48.5 %") && !page.contains(">48.5<"));
    for words in ["interval: 40 to 75 %", "p50 500 ms", "max 1 s", "<td>990 ms<", ">100 ms<"] {
        assert!(page.contains(words), "{words}");
    }
}
