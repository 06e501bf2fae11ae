//! Tests of the `--fail-if` thresholds and the confidence intervals of `compare`.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::support::{assert_matches_schema, empty_test_dir, run_bench};

/// Creates a directory with the results `a` and `b`. In `b`, one round has a stall and startup is
/// slower.
fn dir_with_results(name: &str) -> PathBuf {
    let dir = empty_test_dir(name);
    for (file, max, startup) in [("a", 100, 2), ("b", 900, 4)] {
        let mut rounds = vec![json!({"latency_us": {"max": 100}}); 9];
        rounds[0]["latency_us"]["max"] = json!(max);
        let run = json!({
            "schema": 2,
            "phases": ["append", "open_clean"],
            "append": {"mb_per_s": 192, "latency_us": {"max": max}, "rounds": rounds},
            "open_clean": {
                "figure": {"unit": "us"},
                "rounds": vec![json!({"latency_us": {"p50": startup}, "ceiling": 1}); 9],
            },
            "ratio": {"open_clean": startup},
        });
        fs::write(dir.join(file), run.to_string()).unwrap();
    }
    dir
}

#[test]
fn a_threshold_applies_to_the_change_of_a_metric_unless_it_has_the_value_prefix() {
    let dir = dir_with_results("gates-absolute");
    for (condition, code, is_ambiguous) in [
        ("value:append.mb_per_s<1000", 1, false),
        ("value:append.mb_per_s<192", 0, false),
        ("value:max>850", 1, false),
        ("value:max>5%", 2, false),
        ("append.mb_per_s>100", 2, true),
        ("ratio.open_clean>+3", 0, false),
        ("ratio.open_clean>150%", 0, false),
    ] {
        let printed = run_bench(&dir, &format!("compare a b --fail-if {condition}"), code);
        assert_eq!(printed.contains(&format!("'value:{condition}'")), is_ambiguous, "{printed}");
    }
}

#[test]
fn a_threshold_may_have_a_time_and_a_leading_dot_and_a_limit_needs_one_result() {
    let dir = dir_with_results("gates-forms");
    for (words, code, expected) in [
        ("a b --fail-if .append.latency_us.max>10ms", 0, "the value is 900 us"),
        ("a b --fail-if value:.append.latency_us.max>0.5ms", 1, "FAIL"),
        ("a b --fail-if max>+850us", 0, "+800 us"),
        ("b a --fail-if max<-1ms", 0, "pass"),
        ("a b --fail-if mb_per_s>10ms", 2, "append.mb_per_s is not a time"),
        ("a --fail-if max>500us", 0, "the value is 100 us"),
        ("b --fail-if max>500us", 1, "FAIL"),
        ("a --fail-if .append.mb_per_s<1000", 1, "the value is 192"),
        ("a --fail-if mb_per_s<-5%", 2, "needs two results"),
    ] {
        let printed = run_bench(&dir, &format!("compare {words}"), code);
        assert!(printed.contains(expected), "{words}: {printed}");
    }
    let printed = run_bench(&dir, "compare b --fail-if max>500us --json", 1);
    assert_matches_schema("compare", &serde_json::from_str(&printed).unwrap());
}

#[test]
fn a_threshold_on_a_change_does_not_pass_without_a_confidence_interval() {
    let dir = dir_with_results("gates-few-rounds");
    let printed = run_bench(&dir, "compare a b --fail-if append.mb_per_s<-5%", 3);
    assert!(printed.contains("without an interval"), "{printed}");
}

#[test]
fn a_threshold_does_not_pass_if_most_rounds_are_much_worse() {
    let dir = empty_test_dir("gates-undecided");
    for (file, p99) in [("a", [98, 99, 100, 100, 101, 102]), ("b", [90, 276, 277, 278, 279, 280])] {
        let rounds = p99.map(|p99| json!({"latency_us": {"p99": p99}}));
        let append = json!({"latency_us": {"p99": p99[3]}, "rounds": rounds});
        let run = json!({"schema": 2, "phases": ["append"], "append": append});
        fs::write(dir.join(file), run.to_string()).unwrap();
    }
    run_bench(&dir, "compare a b --fail-if p99>10%", 3);
}

#[test]
fn compare_widens_a_confidence_interval_to_include_the_estimate_and_flags_slower_startup() {
    let printed = run_bench(&dir_with_results("gates-interval"), "compare a b --json", 0);
    let rows = &serde_json::from_str::<Value>(&printed).unwrap()["rows"];
    assert_eq!(rows[1]["change_percent"], 800.0);
    assert_eq!(rows[1]["interval_percent"], json!([0.0, 800.0]));
    assert_eq!(rows[2]["verdict"], "worse");
}
