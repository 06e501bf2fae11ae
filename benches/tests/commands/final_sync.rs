//! Tests that reports show the append rate that includes the final sync first.

use std::fs;

use serde_json::Value;

use crate::support::{empty_test_dir, read_json, run_bench};

#[test]
fn results_of_schema_1_are_compared_by_their_rate_with_the_final_sync() {
    let dir = empty_test_dir("synced-compare");
    let old = include_str!("../../src/report/schema-1.json");
    fs::write(dir.join("old"), old).unwrap();
    fs::write(dir.join("new"), include_str!("../../src/report/golden.json")).unwrap();
    let compared: Value =
        serde_json::from_str(&run_bench(&dir, "compare old new --json", 0)).unwrap();
    for (key, a, b) in [
        ("append.mb_per_s", 450.0, 450.0),
        ("append.burst.mb_per_s", 4000.0, 1800.0),
        ("ratio.append", 0.75, 0.75),
        ("ceiling.write_mb_per_s", 600.0, 600.0),
    ] {
        let row =
            compared["rows"].as_array().unwrap().iter().find(|row| row["key"] == key).unwrap();
        assert!(row["a"] == a && row["b"] == b, "{row}");
    }
    run_bench(&dir, "compare new old --fail-if value:append.mb_per_s<451", 1);
    run_bench(&dir, "compare new old --fail-if append.with_sync.mb_per_s<-5%", 2);

    // The oldest results have only the burst.
    let mut oldest: Value = serde_json::from_str(old).unwrap();
    oldest["append"]["with_sync"].take();
    fs::write(dir.join("oldest"), oldest.to_string()).unwrap();
    assert!(run_bench(&dir, "compare oldest new", 0).contains("append, burst"));
    run_bench(&dir, "compare oldest new --fail-if append.mb_per_s<-5%", 2);
    run_bench(&dir, "report oldest --html page", 0);
    assert!(fs::read_to_string(dir.join("page")).unwrap().contains("<h3>append, burst</h3>"));
}

#[test]
fn scale_and_sweep_tables_show_the_append_rate_with_final_sync_before_the_one_without() {
    let dir = empty_test_dir("synced-series");
    for (preset, columns) in [("scale", [1, 5]), ("sweep", [3, 5])] {
        let flags = "--total 100K --rounds 1 --shards 1 --partitions 1 --batch-messages 10";
        let text = run_bench(&dir, &format!("run {preset} {flags} --json a -v"), 0)
            .replace([',', '%'], "");
        let row = text.lines().skip_while(|line| !line.contains("burst MB/s")).nth(1).unwrap();
        let cells: Vec<f64> = row.split_whitespace().map_while(|it| it.parse().ok()).collect();
        let append = &read_json(&dir.join("a"))[0]["append"];
        for (column, rate) in columns.into_iter().zip([append, &append["burst"]]) {
            let rate = rate["mb_per_s"].as_f64().unwrap();
            assert!((cells[column] / rate - 1.0).abs() < 0.0051, "{rate} in {text}");
        }
    }
}
