//! Tests that noisy or partial results are marked as such.

use std::fs;

use serde_json::{Value, json};

use crate::support::{
    BenchProcess, assert_matches_schema, bench_command, empty_test_dir, read_json, run_bench,
};

/// Returns the results of nine rounds with the median `median`, ranging from a fifth of it to five
/// times as much.
fn noisy_round_throughputs(median: f64) -> [f64; 9] {
    [0.2, 0.3, 0.5, 0.9, 1.0, 1.1, 2.0, 3.0, 5.0].map(|factor| median * factor)
}

#[test]
fn compare_reports_noisy_runs_as_inconclusive_and_repeats_their_warnings() {
    let dir = empty_test_dir("partial-compare");
    for (file, middle, ended) in [("a", 1000.0, "time_limit"), ("b", 500.0, "interrupted")] {
        let rounds = noisy_round_throughputs(middle).map(|value| json!({"mb_per_s": value}));
        let run = json!({"schema": 2, "phases": ["append"], "ended": ended,
                         "doubts": ["The machine\nwas busy."], "notes": [format!("Note {file}.")],
                         "append": {"mb_per_s": middle, "rounds": rounds}});
        fs::write(dir.join(file), run.to_string()).unwrap();
    }
    let words = "compare a b --fail-if mb_per_s<-5% --fail-if mb_per_s<-99%";
    let printed = run_bench(&dir, words, 3);
    run_bench(&dir, &format!("{words} --fail-if value:mb_per_s<600"), 1);
    run_bench(&dir, "compare a b --fail-if mb_per_s<-99%", 0);
    for expected in [
        " cannot tell\n",
        "\ncannot tell  mb_per_s<-5%",
        "\npass  mb_per_s<-99%",
        "warning: a, b: The machine was busy.",
        "warning: b: Note b.",
        "warning: a: The run reached its time limit",
        "warning: b comes from an interrupted run",
    ] {
        assert!(printed.contains(expected), "{expected}: {printed}");
    }
    assert!(!printed.contains("no difference"), "{printed}");

    let output = bench_command(&dir).args(words.split(' ')).arg("--json").output().unwrap();
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_matches_schema("compare", &result);
    let row = &result["rows"][0];
    let conditions = &result["fail_if"];
    assert!(row["verdict"] == "not known" && row["noisy"] == true, "{row}");
    assert!(
        conditions[0]["holds"] == false && conditions[0]["inconclusive"] == true,
        "{conditions}"
    );
    assert_eq!(conditions[1]["inconclusive"], false);
    assert!(result["warnings"].to_string().contains("was busy"), "{result}");
}

#[test]
fn comparing_noisy_micro_benchmark_results_reports_too_noisy_instead_of_unchanged() {
    let dir = empty_test_dir("partial-moved");
    for (file, middle) in [("a", 1000.0), ("b", 500.0), ("c", 1001.0)] {
        let row = json!({"what": "1 KB", "unit": "MB/s", "rounds": {"engine": noisy_round_throughputs(middle)}});
        let micro = json!({"schema": 1, "bench": "append", "tables": [{"rows": [row]}]});
        fs::write(dir.join(file), micro.to_string()).unwrap();
    }
    for words in ["moved a b", "moved a c"] {
        let printed = run_bench(&dir, words, 3);
        assert!(printed.contains("too noisy") && printed.contains("0 unchanged"), "{printed}");
    }
    let result: Value = serde_json::from_str(&run_bench(&dir, "moved a b --json", 3)).unwrap();
    assert_matches_schema("moved", &result);
    assert_eq!(result["rows"][0]["noisy"], true);
}

#[test]
fn an_interrupted_scale_preset_is_marked_as_partial_and_still_renders_as_html() {
    let dir = empty_test_dir("partial-series");
    let words = "run scale --shards 2 --total 10M --rounds 1 --rate 10K --batch-messages 1 \
                 --dir here --json out";
    let mut run = BenchProcess::start(&dir, words);
    run.wait_until("it starts a round", || dir.join("here/round-0").exists(), |exists| *exists);
    assert_eq!(run.interrupt_and_wait(), Some(130));
    let rows = read_json(&dir.join("out"));
    assert_eq!(rows[0]["series"], json!({"ended": "interrupted", "planned_rows": 2}));
    assert_eq!(rows[0]["ended"], "interrupted");
    run_bench(&dir, "report out --html page", 0);
    assert!(fs::read_to_string(dir.join("page")).unwrap().contains("0 of 2 runs"));
}

#[test]
fn verify_reports_an_incomplete_round_that_it_cannot_check() {
    let dir = empty_test_dir("partial-verify");
    let run = "run --total 20K --rounds 2 --shards 1 --partitions 1 --batch-messages 1 \
               --durable-samples 0 --keep --dir kept";
    run_bench(&dir, run, 0);
    // An interrupted round has files, but no record of their contents.
    fs::remove_file(dir.join("kept/contents/round-1.json")).unwrap();
    assert!(run_bench(&dir, "verify kept", 0).contains("round 1 is incomplete"));
    fs::remove_dir_all(dir.join("kept/contents")).unwrap();
    assert!(run_bench(&dir, "verify kept", 2).contains("no complete round of appends"));
}
