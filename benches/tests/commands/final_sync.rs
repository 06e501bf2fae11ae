//! Tests that reports show the append rate that includes the final sync first.

use std::fs;

use serde_json::{Value, json};

use crate::support::{empty_test_dir, read_json, run_bench};

#[test]
fn compare_lists_final_sync_rates_first_and_the_fail_if_flag_needs_their_full_key() {
    let dir = empty_test_dir("synced-compare");
    let old: Value = serde_json::from_str(include_str!("../../src/report/golden.json")).unwrap();
    fs::write(dir.join("old"), old.to_string()).unwrap();
    for (name, rate) in [("a", 450), ("b", 300)] {
        let mut run = old.clone();
        run["machine"]["ext4_journal"] = json!(false);
        run["machine"]["file_system_note"] = json!("a note");
        run["append"]["with_sync"]["mb_per_s"] = json!(rate);
        let round = json!({
            "with_sync_mb_per_s": rate,
            "ceiling_with_sync_mb_per_s": 600,
            "ceiling_equal_syncs_mb_per_s": 500,
        });
        run["append"]["equal_syncs"] = json!({"ceiling_mb_per_s": 500});
        run["append"]["rounds"] = json!(vec![round; 9]);
        fs::write(dir.join(name), run.to_string()).unwrap();
    }
    let text = run_bench(&dir, "compare a b --verbose", 0);
    let mut rows = text.lines().filter(|line| line.starts_with("append."));
    for key in [
        "append.with_sync.mb_per_s",
        "append.summary.with_sync.share",
        "append.summary.equal_syncs.share",
    ] {
        let row = rows.next().unwrap();
        assert!(row.starts_with(key) && row.ends_with("worse"), "{text}");
    }
    let text = run_bench(&dir, "compare old b --fail-if mb_per_s<-5% --fail-if share<-5%", 3);
    assert!(!text.contains("environments differ"), "{text}");
    run_bench(&dir, "compare old b --fail-if append.with_sync.mb_per_s<-5%", 1);
    run_bench(&dir, "compare a b --fail-if value:append.summary.equal_syncs.share<0.8", 1);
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
        for (column, rate) in columns.into_iter().zip([&append["with_sync"], append]) {
            let rate = rate["mb_per_s"].as_f64().unwrap();
            assert!((cells[column] / rate - 1.0).abs() < 0.0051, "{rate} in {text}");
        }
    }
}
