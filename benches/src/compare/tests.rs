//! Tests with synthetic results: real differences are detected, false ones are not, and `--fail-if`
//! conditions work.

use corelog_io::sim::Rng;
use serde_json::json;

use super::*;
use crate::report::Detail;
use crate::report::tests::assert_matches_file;

/// Returns a result with these per-round append rates in MB/s and a raw I/O baseline of 2000.
fn synthetic_run_result(rounds: &[f64], p99: &[f64]) -> Value {
    let each: Vec<Value> = rounds
        .iter()
        .zip(p99)
        .map(|(mb_per_s, p99)| {
            json!({"mb_per_s": mb_per_s, "messages_per_s": mb_per_s * 1000.0,
                   "latency_us": {"p50": p99 / 2.0, "p99": p99}, "cpu_s_per_gb": 0.5,
                   "ceiling": 2000.0})
        })
        .collect();
    let median = |values: &[f64]| crate::stats::median(values).unwrap();
    json!({
        "schema": 2,
        "program": {"optimised": true},
        "ended": "complete",
        "machine": {"kernel": "6.18", "cgroup": {"cpus": "max"}, "free_bytes": 1},
        "settings": {"partitions": 4},
        "phases": ["append"],
        "append": {"mb_per_s": median(rounds), "messages_per_s": median(rounds) * 1000.0,
                   "latency_us": {"p50": median(p99) / 2.0, "p99": median(p99)},
                   "usage": {"cpu_s_per_gb": 0.5}, "rounds": each},
        "poll": null,
        "durable": null,
        "ceiling": {"write_mb_per_s": 2000.0},
        "ratio": {"append": median(rounds) / 2000.0},
    })
}

fn compare_runs(a: Value, b: Value) -> Comparison {
    compare(&single_run_set("a", a), &single_run_set("b", b), 0.99)
}

/// Returns nine values that rise from `first` by 0.1 % each.
fn steady_rounds(first: f64) -> Vec<f64> {
    (0..9).map(|n| first * (1.0 + f64::from(n) / 1000.0)).collect()
}

fn single_run_set(name: &str, run: Value) -> ResultSet {
    ResultSet { file_names: vec![name.to_owned()], runs: vec![run] }
}

fn noisy_samples(rng: &mut Rng, count: usize, middle: f64, noise: f64) -> Vec<f64> {
    let uniform = |rng: &mut Rng| rng.next_u64() as f64 / u64::MAX as f64 - 0.5;
    (0..count).map(|_| middle * (1.0 + 2.0 * noise * uniform(rng))).collect()
}

fn find_row<'a>(comparison: &'a Comparison, key: &str) -> &'a MetricRow {
    comparison.rows.iter().find(|row| row.key == key).unwrap_or_else(|| panic!("no row {key}"))
}

#[test]
fn a_real_difference_is_reported_as_better_or_worse() {
    let mut rng = Rng::new(1);
    for _ in 0..200 {
        let mut draw = |middle| noisy_samples(&mut rng, 9, middle, 0.03);
        let a = synthetic_run_result(&draw(1800.0), &draw(500.0));
        let b = synthetic_run_result(&draw(1620.0), &draw(400.0));
        let comparison = compare_runs(a, b);
        let throughput = find_row(&comparison, "append.mb_per_s");
        assert_eq!(throughput.verdict, Verdict::Worse, "{throughput:?}");
        assert!((throughput.change_percent().unwrap() + 10.0).abs() < 4.0, "{throughput:?}");
        assert_eq!(find_row(&comparison, "append.latency_us.p99").verdict, Verdict::Better);
        assert_eq!(find_row(&comparison, "ratio.append").verdict, Verdict::Worse);
        assert_eq!(find_row(&comparison, "ceiling.write_mb_per_s").verdict, Verdict::NoDifference);
    }
}

#[test]
fn noise_is_rarely_reported_as_a_difference() {
    let mut rng = Rng::new(2);
    let mut rows = 0;
    let mut false_positives = 0;
    let mut failed = 0;
    let gate: FailIfCondition = "append.mb_per_s<-5%".parse().unwrap();
    for _ in 0..500 {
        // The rounds vary by 20 %, as on a shared disk.
        let mut draw = |middle| noisy_samples(&mut rng, 9, middle, 0.2);
        let a = synthetic_run_result(&draw(1800.0), &draw(500.0));
        let b = synthetic_run_result(&draw(1800.0), &draw(500.0));
        let comparison = compare_runs(a, b);
        for row in &comparison.rows {
            rows += 1;
            false_positives += usize::from(matches!(row.verdict, Verdict::Better | Verdict::Worse));
        }
        failed += usize::from(
            gate.evaluate(&comparison).unwrap().iter().any(|evaluated| evaluated.holds),
        );
    }
    let share = false_positives as f64 / rows as f64;
    assert!(share <= 0.01, "{false_positives} of {rows}");
    assert!(failed <= 5, "the gate failed {failed} of 500 comparisons of the same thing");
}

#[test]
fn fail_if_conditions_are_evaluated_even_with_too_few_rounds_for_a_confidence_interval() {
    let few = |middle: f64| {
        synthetic_run_result(&[middle, middle * 1.01, middle * 0.99], &[5.0, 5.1, 4.9])
    };
    let comparison = compare_runs(few(1000.0), few(900.0));
    assert_eq!(find_row(&comparison, "append.mb_per_s").verdict, Verdict::TooFewSamples);
    assert!(comparison.warnings.iter().any(|warning| warning.contains("too few rounds")));
    let evaluate =
        |text: &str| text.parse::<FailIfCondition>().unwrap().evaluate(&comparison).unwrap();
    assert!(evaluate("append.mb_per_s<-5%")[0].holds);
    assert!(!evaluate("append.mb_per_s<-15%")[0].holds);
    // A change that is exactly equal to the limit.
    let a = comparison.rows[0].old_value.unwrap();
    let change = comparison.rows[0].new_value.unwrap() - a;
    for (sign, holds) in [("<", false), ("<=", true), (">", false), (">=", true)] {
        let text = format!("{}{sign}{change}", comparison.rows[0].key);
        assert_eq!(evaluate(&text)[0].holds, holds, "{text}");
    }
}

#[test]
fn metrics_with_missing_or_inconsistent_round_samples_get_no_confidence_interval() {
    let bare = |mb_per_s: f64| json!({"schema": 2, "append": {"mb_per_s": mb_per_s}});
    let comparison = compare_runs(bare(1000.0), bare(800.0));
    assert_eq!(comparison.rows.len(), 1);
    assert_eq!(comparison.rows[0].change_percent().unwrap().round(), -20.0);

    let rounds = [1000.0, 1010.0, 990.0, 1005.0, 995.0, 1001.0, 999.0, 1002.0, 998.0];
    let a = synthetic_run_result(&rounds, &rounds);
    let mut b = a.clone();
    b["append"]["mb_per_s"] = json!(800.0);
    b["append"]["latency_us"]["p99"] = json!(2000.0);
    let comparison = compare_runs(a, b);
    for key in ["append.mb_per_s", "append.latency_us.p99"] {
        assert_eq!(find_row(&comparison, key).ratio_confidence_interval, None, "{key}");
        assert!(comparison.warnings[0].contains(key), "{:?}", comparison.warnings);
    }
    assert_eq!(find_row(&comparison, "append.latency_us.p50").verdict, Verdict::NoDifference);
    let gate: FailIfCondition = "append.mb_per_s<-5%".parse().unwrap();
    assert!(gate.evaluate(&comparison).unwrap()[0].holds);
}

#[test]
fn comparing_many_runs_uses_one_sample_per_run_instead_of_one_per_round() {
    let run = |middle: f64| synthetic_run_result(&[middle; 3], &[500.0; 3]);
    let runs = |name: &str, middles: [f64; 5]| ResultSet {
        file_names: vec![name.to_owned(); 5],
        runs: middles.map(run).to_vec(),
    };
    let a = runs("a", [1000.0, 1010.0, 990.0, 1020.0, 980.0]);
    let b = runs("b", [1100.0, 1110.0, 1090.0, 1120.0, 1080.0]);
    let comparison = compare(&a, &b, 0.99);
    assert_eq!(comparison.rounds_or_runs_label, "runs");
    assert_eq!(find_row(&comparison, "append.mb_per_s").verdict, Verdict::Better);
    // With too few runs, the rounds of all runs are pooled instead.
    let few = |side: &ResultSet| ResultSet {
        file_names: side.file_names[..2].to_vec(),
        runs: side.runs[..2].to_vec(),
    };
    assert_eq!(compare(&few(&a), &few(&b), 0.99).rounds_or_runs_label, "rounds");
}

#[test]
fn a_slower_disk_is_distinguished_from_a_slower_engine() {
    let rounds = [1000.0, 1010.0, 990.0, 1005.0, 995.0, 1001.0, 999.0, 1002.0, 998.0];
    let a = synthetic_run_result(&rounds, &rounds);
    let mut b = synthetic_run_result(&rounds.map(|one| one / 2.0), &rounds);
    for round in b["append"]["rounds"].as_array_mut().unwrap() {
        round["ceiling"] = json!(1000.0);
    }
    b["ceiling"]["write_mb_per_s"] = json!(1000.0);
    b["ratio"]["append"] = a["ratio"]["append"].clone();
    let a = single_run_set("a", a);
    let comparison = compare(&a, &single_run_set("b", b.clone()), 0.99);
    assert_eq!(find_row(&comparison, "append.mb_per_s").verdict, Verdict::Worse);
    assert_eq!(find_row(&comparison, "ratio.append").verdict, Verdict::NoDifference);
    assert!(
        comparison.warnings.iter().any(|warning| warning.contains("the raw I/O baseline changed"))
    );

    b["program"]["baseline_method"] = json!(2);
    let warnings = compare(&a, &single_run_set("b", b), 0.99).warnings.join("\n");
    assert!(warnings.contains("measure raw I/O differently"), "{warnings}");
    assert!(!warnings.contains("use the shares"), "{warnings}");
}

#[test]
fn environment_differences_are_reported_by_key() {
    let a = synthetic_run_result(&[1000.0; 3], &[5.0; 3]);
    let mut b = a.clone();
    b["machine"]["kernel"] = json!("6.1\u{1b}[31m");
    b["machine"]["cgroup"]["cpus"] = json!(1.5);
    b["machine"]["governor"] = json!("powersave");
    b["machine"]["free_bytes"] = json!(2);
    b["settings"]["partitions"] = json!(8);
    let comparison = compare_runs(a.clone(), b);
    let keys: Vec<_> =
        comparison.environment_differences.iter().map(|one| one.key.as_str()).collect();
    assert_eq!(
        keys,
        ["machine.kernel", "machine.cgroup.cpus", "machine.governor", "settings.partitions"]
    );
    let mut text = Vec::new();
    comparison.print(&[], Detail::Brief, &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    assert!(text.contains("warning: the environments differ:\n"), "{text}");
    assert!(!text.contains('\u{1b}') && text.contains("A max, B 1.5\n"), "{text}");
    assert!(compare_runs(a.clone(), a).environment_differences.is_empty());
}

#[test]
fn valid_fail_if_conditions_are_evaluated_and_invalid_ones_are_rejected() {
    let comparison = {
        let a = synthetic_run_result(&steady_rounds(1000.0), &steady_rounds(100.0));
        let b = synthetic_run_result(&steady_rounds(900.0), &steady_rounds(120.0));
        compare_runs(a, b)
    };
    let holds = |text: &str| {
        let evaluated = text.parse::<FailIfCondition>().unwrap().evaluate(&comparison).unwrap();
        evaluated.iter().any(|evaluated| evaluated.holds)
    };
    assert!(holds("append.mb_per_s<-5%") && holds("append.mb_per_s <= -9.9 %"));
    assert!(!holds("append.mb_per_s<-11%") && !holds("append.mb_per_s>5%"));
    // Abbreviated keys, including one that matches every phase.
    assert!(holds("append.latency_us.p99>10%") && holds("append.p99>10%") && holds("p99>=10%"));
    // Limits in the metric's own unit.
    assert!(holds("append.mb_per_s<-99") && !holds("append.mb_per_s<-101"));
    assert!(holds("ratio.append<-0.04"));
    for (text, word) in [
        ("append.mb_per_s", "missing < or >"),
        ("append.mb_per_s=5%", "missing < or >"),
        ("<5%", "missing metric"),
        ("append.mb_per_s<", "not a number"),
        ("append.mb_per_s<five%", "not a number"),
        ("append.mb_per_s<inf%", "not a number"),
        ("append.mb_per_s<<5%", "not a number"),
    ] {
        let error = text.parse::<FailIfCondition>().unwrap_err();
        assert!(error.contains(word) && error.contains("use the form"), "{text}: {error}");
    }
    // A condition that cannot be evaluated is an error, not a pass.
    for (text, word) in
        [("append.mb<5%", "neither result has"), ("mb_per<5%", "available metrics: append")]
    {
        let gate_error =
            text.parse::<FailIfCondition>().unwrap().evaluate(&comparison).unwrap_err();
        assert!(gate_error.to_string().contains(word), "{text}: {gate_error}");
    }
    let only_one =
        compare_runs(synthetic_run_result(&[1.0], &[1.0]), json!({"schema": 2, "ratio": {}}));
    let gate_error =
        "append.mb_per_s<-5%".parse::<FailIfCondition>().unwrap().evaluate(&only_one).unwrap_err();
    assert!(gate_error.to_string().contains("second result has no"), "{gate_error}");
}

#[test]
fn the_text_and_json_comparisons_agree() {
    let a = single_run_set(
        "a.json",
        synthetic_run_result(&steady_rounds(1000.0), &steady_rounds(100.0)),
    );
    let b = single_run_set(
        "b.json",
        synthetic_run_result(&steady_rounds(900.0), &steady_rounds(100.0)),
    );
    let comparison = compare(&a, &b, 0.99);
    let gate: FailIfCondition = "append.mb_per_s<-5%".parse().unwrap();
    let evaluated = gate.evaluate(&comparison).unwrap();
    let mut text = Vec::new();
    comparison.print(&evaluated, Detail::Full, &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    assert_matches_file("src/compare/golden.txt", &text);
    let json = json!(comparison.to_json(&evaluated));
    assert_eq!(json["rows"][0]["verdict"], "worse");
    assert_eq!(json["fail_if"][0]["holds"], true);
    assert_eq!(json["confidence"], 0.99);
    assert!(json["rows"][0]["interval_percent"][1].as_f64().unwrap() < -9.0, "{json:#}");
}

fn brief_text(a: Value, b: Value) -> String {
    let mut text = Vec::new();
    let comparison = compare_runs(a, b);
    comparison.print(&[], Detail::Brief, &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

#[test]
fn the_brief_comparison_names_a_regression_outside_its_table() {
    for (rounds, cpu_s_per_gb, expected) in [
        (9, 1.0, Some("Also worse")),
        (3, 1.0, Some("Possibly worse, without an interval")),
        (9, 0.25, None),
        (3, 0.25, None),
    ] {
        let a = synthetic_run_result(&vec![1000.0; rounds], &vec![100.0; rounds]);
        let mut b = a.clone();
        b["append"]["usage"]["cpu_s_per_gb"] = json!(cpu_s_per_gb);
        for round in b["append"]["rounds"].as_array_mut().unwrap() {
            round["cpu_s_per_gb"] = json!(cpu_s_per_gb);
        }
        let text = brief_text(a, b);
        let listed = text.split_once(":\n  append: CPU per GB +100.0 %\n");
        assert_eq!(listed.and_then(|(before, _)| before.lines().last()), expected, "{text}");
        assert_eq!(text.contains("CPU"), expected.is_some(), "{text}");
    }
}

#[test]
fn rounds_of_different_sizes_cause_a_warning_but_different_counts_do_not() {
    let run = |megabytes: u64, rounds: u64| {
        let mut run = synthetic_run_result(&[1000.0; 9], &[5.0; 9]);
        run["settings"] = json!({"total_bytes": megabytes * 1_000_000, "rounds": rounds});
        run
    };
    let text = brief_text(run(2250, 9), run(10_000, 5));
    assert!(text.contains("250 MB in a and 2.00 GB in b, so the results are not"), "{text}");
    let text = brief_text(run(12_000, 6), run(10_000, 5));
    assert!(!text.contains("warning"), "{text}");
}

#[test]
fn phases_with_invalid_names_are_ignored() {
    let mut run = synthetic_run_result(&[1000.0; 3], &[5.0; 3]);
    run["phases"] = json!(["append", "\u{1b}[2J", "a.b", "", "tail"]);
    run["tail"] = json!({"mb_per_s": 3.0});
    run["\u{1b}[2J"] = json!({"mb_per_s": 3.0});
    let comparison = compare_runs(run.clone(), run);
    assert!(comparison.rows.iter().any(|row| row.key == "tail.mb_per_s"));
    assert!(comparison.rows.iter().all(|row| !row.key.contains('\u{1b}')));
}
