//! Tests that check the text and JSON reports of known samples against the expected output.

use std::io;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use serde_json::{Value, json};

use super::*;
use crate::latency::Latency;
use crate::raw_io::{Granted, Iops, Method, Pages, Synced, Wait, Way};
use crate::results::{Pacing, PhaseRound, SameSyncRateBaseline, ThroughputSeries};
use crate::run::RunEndReason;
use crate::stats::per_second::PerSecondLatencies;
use crate::usage::ResourceUsage;

/// Returns a histogram with one sample for each millisecond from 1 to 1000.
fn sample_latency() -> Latency {
    let mut latency = Latency::default();
    (1..=1000).for_each(|ms| latency.record(Duration::from_millis(ms)));
    latency
}

/// Adds three rounds to `phase`, one per (engine, baseline) pair. The bytes and messages are
/// divided evenly among them.
fn add_sample_rounds(phase: &mut Phase, bytes: u64, messages: u64, pairs: [(f64, f64); 3]) {
    let start = Instant::now();
    for (number, (engine_value, baseline)) in pairs.into_iter().enumerate() {
        let mut series = ThroughputSeries::new(start);
        // The 250 ms round has three intervals of up to 100 ms. Record in the first, and in the
        // third, which lasts only 50 ms.
        for ms in [50, 240] {
            series.record(start + Duration::from_millis(ms), bytes / 6, messages / 6);
        }
        let mut latency_by_second = PerSecondLatencies::new(start);
        if number == 0 {
            (1..=1000).for_each(|ms| latency_by_second.record(start, Duration::from_millis(ms)));
        }
        phase.rounds.push(PhaseRound {
            start_time_in_run: Duration::from_secs(number as u64),
            elapsed: Duration::from_millis(250),
            bytes: bytes / 3,
            messages: messages / 3,
            // Only the first round has samples, so the merged histogram equals `sample_latency()`.
            service_time: if number == 0 { sample_latency() } else { Latency::default() },
            response_time: None,
            throughput_series: series,
            latency_by_second,
            resource_usage: ResourceUsage::example_for_tests(bytes / 2),
            engine_metric_value: engine_value,
            baseline_metric_value: Some(baseline),
            workload_matched_baseline_mb_per_s: (phase.name != "durable")
                .then_some(baseline * 0.9375),
            synced_engine_and_baseline_mb_per_s: (phase.name == "append").then_some((450.0, 600.0)),
            same_sync_rate_baseline: None,
        });
    }
}

fn sample_results() -> RunResults {
    let mut phases = Settings::for_tests().phases(None);
    // The values are ordered so that the median engine-to-baseline ratio is in the second round for
    // the append and poll phases, and in the third round for the durable phase.
    let with_baseline = |values: [f64; 3], baseline| values.map(|value| (value, baseline));
    add_sample_rounds(
        &mut phases[0],
        3_000_000_000,
        3_000_000,
        with_baseline([1900.0, 1800.0, 1700.0], 2000.0),
    );
    add_sample_rounds(
        &mut phases[1],
        3_001_500_000,
        3_001_500,
        with_baseline([800.0, 900.0, 950.0], 1000.0),
    );
    add_sample_rounds(&mut phases[2], 480_000, 900, with_baseline([150.0, 130.0, 140.0], 100.0));
    let mut synced_write_latencies = Synced::default();
    synced_write_latencies.record(Way(Method::Dsync, Wait::Sleeping), Duration::from_micros(100));
    synced_write_latencies
        .record(Way(Method::LinkedFdatasync, Wait::Sleeping), Duration::from_micros(130));
    RunResults {
        phases,
        synced_write_latencies,
        granted_io_features: Some(Granted {
            deferred_taskrun: true,
            registered_buffers: true,
            pages: Pages::Transparent,
        }),
        matched_baseline_file_count: Some(4),
        device_iops: Some(Iops { reads_per_s: 480.0, writes_per_s: 360.0 }),
        mean_batch_bytes: 1_048_256,
        completed_rounds: 3,
        end_reason: RunEndReason::Complete,
        notes: Vec::new(),
    }
}

fn with_report<T>(results: &RunResults, inspect: impl FnOnce(&Report<'_>) -> T) -> T {
    let settings = Settings::for_tests();
    let machine = Machine::default();
    let started = UNIX_EPOCH + Duration::from_millis(1_796_035_699_500);
    let percentiles = Percentiles::default();
    inspect(&Report {
        settings: &settings,
        machine: &machine,
        results,
        started_at: started,
        percentiles,
    })
}

fn render_to_string(
    results: &RunResults,
    render: impl FnOnce(&Report<'_>, &mut Vec<u8>) -> io::Result<()>,
) -> String {
    let mut text = Vec::new();
    with_report(results, |report| render(report, &mut text)).unwrap();
    String::from_utf8(text).unwrap()
}

#[test]
fn the_json_report_matches_the_golden_file() {
    let mut json = with_report(&sample_results(), |report| report.to_json());
    // These values depend on the build.
    assert!(json["program"]["version"].take().is_string());
    assert!(json["program"]["optimised"].take().is_boolean());
    // The golden file also serves as the result of an older release, which lacks this key.
    assert!(json["program"].as_object_mut().unwrap().remove("baseline_method").unwrap().is_u64());
    // The settings come directly from `Settings::to_json`.
    assert_eq!(json["settings"].take(), Settings::for_tests().to_json(1_048_256));
    json["program"]["commit"].take();
    json["machine"]["architecture"].take();
    let mut golden: Value = serde_json::from_str(include_str!("golden.json")).unwrap();
    // The golden file deliberately lacks the newer keys, because it also serves as a sample of an
    // older release's output, so add them here. The expected summaries are computed by the code
    // under test; `the_text_report_matches_the_golden_file` checks their values.
    golden["append"]["limit"]["resource"] = json!("bandwidth");
    golden["durable"]["answered_when"] = json!("durable");
    golden["durable"]["operation"] =
        json!("small append from a single producer, acknowledged when durable");
    golden["machine"]["ext4_journal"] = Value::Null;
    golden["machine"]["file_system_note"] = Value::Null;
    for phase in ["append", "poll", "durable"] {
        golden[phase]["equal_syncs"] = Value::Null;
        golden[phase]["limit"]["sustained_bandwidth_share"] =
            json!((phase == "append").then_some(1.125));
        for round in golden[phase]["rounds"].as_array_mut().unwrap() {
            round["with_sync_mb_per_s"] = json!((phase == "append").then_some(450.0));
            round["ceiling_with_sync_mb_per_s"] = json!((phase == "append").then_some(600.0));
            round["ceiling_equal_syncs_mb_per_s"] = Value::Null;
        }
    }
    assert_eq!(json, with_phase_summaries(golden), "\n{json:#}");
}

#[test]
fn the_text_report_matches_the_golden_file() {
    for (detail, golden) in [
        (Detail::Brief, include_str!("golden.txt")),
        (Detail::Full, include_str!("golden-verbose.txt")),
    ] {
        let text = render_to_string(&sample_results(), |report, out| report.print(detail, out));
        assert_eq!(text, golden, "\n{text}");
    }
}

#[test]
fn the_brief_report_marks_what_an_interrupted_run_did_not_measure() {
    let mut results = RunResults { end_reason: RunEndReason::Interrupted, ..sample_results() };
    results.phases.iter_mut().zip([1, 0, 0]).for_each(|(phase, n)| phase.rounds.truncate(n));
    let round = &mut results.phases[0].rounds[0];
    (round.baseline_metric_value, round.synced_engine_and_baseline_mb_per_s) = (None, None);
    let text = render_to_string(&results, |report, out| report.print(Detail::Brief, out));
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "append, burst 1,900 MB/s 990 ms cold poll not run",
        "One round of 1.00 GB",
        "warning: The run was interrupted",
    ] {
        assert!(words.contains(expected), "{text}");
    }
}

#[test]
fn appends_that_keep_up_with_synced_raw_writes_are_limited_by_bandwidth() {
    let mut results = sample_results();
    for round in &mut results.phases[0].rounds {
        // This is a third of the baseline's burst, and 95 % of its rate with the final sync.
        round.resource_usage = ResourceUsage::example_for_tests(round.bytes);
        round.synced_engine_and_baseline_mb_per_s = Some((570.0, 600.0));
    }
    let limit = &with_report(&results, |report| report.to_json())["append"]["limit"];
    let percent = |key: &str| (limit[key].as_f64().unwrap() * 100.0).round();
    assert_eq!((percent("bandwidth_share"), percent("sustained_bandwidth_share")), (33.0, 95.0));
    for shown in with_report(&results, render_text_and_html) {
        assert!(shown.contains("Appends are limited by the disk"), "{shown}");
    }
}

#[test]
fn each_row_and_its_limit_use_the_fastest_baseline() {
    let mut results = sample_results();
    for round in &mut results.phases[0].rounds {
        // The device writes 100 % of the burst's baseline, and 25 % of the fastest one.
        round.resource_usage = ResourceUsage::example_for_tests(3 * round.bytes);
        round.same_sync_rate_baseline = Some(crate::results::SameSyncRateBaseline {
            raw_io_mb_per_s: 8000.0,
            raw_io_syncs: 9,
            raw_io_bytes: round.bytes,
            engine_syncs: 9,
            engine_bytes: round.bytes,
            capped: false,
        });
        round.use_fastest_baselines();
    }
    for round in &mut results.phases[1].rounds {
        round.workload_matched_baseline_mb_per_s = Some(1800.0);
        round.use_fastest_baselines();
    }
    let json = with_report(&results, |report| report.to_json());
    assert_eq!(json["append"]["summary"]["with_sync"]["baseline"], 8000.0);
    assert_eq!(json["append"]["limit"]["resource"], "unknown");
    assert_eq!(json["poll"]["summary"]["raw"]["share"], 0.5);
}

#[test]
fn the_csv_time_series_matches_the_golden_file() {
    let text = render_to_string(&sample_results(), |report, out| report.write_csv(out));
    assert_eq!(text, include_str!("golden.csv"), "\n{text}");
}

/// Parses a log with HdrHistogram's own reader. Returns the tag, start, length and histogram of
/// each line.
fn parse_hdr_log(text: &str) -> Vec<(String, Duration, Duration, Histogram<u64>)> {
    let mut intervals = Vec::new();
    for entry in IntervalLogIterator::new(text.as_bytes()) {
        let LogEntry::Interval(interval) = entry.unwrap() else { continue };
        let bytes = STANDARD.decode(interval.encoded_histogram()).unwrap();
        let histogram = Deserializer::new().deserialize(&mut bytes.as_slice()).unwrap();
        let tag = interval.tag().unwrap().as_str().to_owned();
        intervals.push((tag, interval.start_timestamp(), interval.duration(), histogram));
    }
    intervals
}

#[test]
fn the_histogram_log_is_readable_by_the_hdrhistogram_parser() {
    let mut results = sample_results();
    let round = &mut results.phases[0].rounds[1];
    // A round of 2.5 s that is slow in its last half second.
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    (round.start_time_in_run, round.elapsed) =
        (Duration::from_secs(10), Duration::from_millis(2500));
    round.latency_by_second = PerSecondLatencies::new(start);
    round.latency_by_second.record(at(100), Duration::from_millis(7));
    round.latency_by_second.record(at(2400), Duration::from_millis(900));
    let text = render_to_string(&results, |report, out| report.write_hdr_histogram_log(out));
    let head: Vec<&str> = text.lines().take_while(|line| line.starts_with('#')).collect();
    assert_eq!(
        head,
        [
            "#[Histogram log format version 1.3]",
            "#corelog-bench: values in nanoseconds, Interval_Max in milliseconds",
            "#[StartTime: 1796035699.500 (seconds since epoch)]",
            "#[BaseTime: 1796035699.500 (seconds since epoch)]",
            "#[MaxValueDivisor: 1000000.000]",
        ]
    );
    // This prefix marks the compressed V2 encoding, which the readers of all languages support.
    assert!(text.lines().nth(5).unwrap().contains(",HISTFAAA"), "{text}");
    let intervals = parse_hdr_log(&text);
    let time_ranges: Vec<_> = intervals
        .iter()
        .map(|(tag, begun, length, _)| (tag.as_str(), begun.as_secs(), length.as_millis()))
        .collect();
    assert_eq!(
        time_ranges,
        [
            ("append", 0, 250),
            ("poll", 0, 250),
            ("durable", 0, 250),
            ("append", 10, 1000),
            ("append", 12, 500),
        ]
    );
    assert_eq!(&intervals[0].3, sample_latency().histogram_ns());
    let maxima = intervals[3..].iter().map(|one| one.3.max() / 1_000_000).collect::<Vec<_>>();
    assert_eq!(maxima, [7, 900]);
}

#[test]
fn an_open_loop_reports_response_time_as_latency_alongside_service_time() {
    let mut results = sample_results();
    let phase = &mut results.phases[0];
    phase.pacing = crate::results::Pacing::OpenLoop { operations_per_s: 1000.0 };
    // The load generator stalled for a second, so every operation started late.
    for round in &mut phase.rounds {
        let mut late = Latency::default();
        (1..=1000).for_each(|ms| late.record(Duration::from_millis(1000 + ms)));
        round.response_time = Some(late);
    }
    let json = with_report(&results, |report| report.to_json());
    assert_eq!(
        (&json["append"]["loop"], &json["poll"]["loop"]),
        (&json!("open"), &json!("closed"))
    );
    assert_eq!(json["append"]["scheduled_operations_per_s"], 1000.0);
    let p50 = |key: &str| json["append"][key]["p50"].as_f64().unwrap();
    assert_eq!(p50("latency_us"), p50("response_latency_us"));
    assert!(p50("response_latency_us") > 1_400_000.0 && p50("service_latency_us") < 600_000.0);
    assert!(json["poll"]["response_latency_us"].is_null());

    let tags: Vec<String> = parse_hdr_log(&render_to_string(&results, |report, out| {
        report.write_hdr_histogram_log(out)
    }))
    .into_iter()
    .map(|(tag, ..)| tag)
    .collect();
    assert_eq!(tags[..4], ["append", "append.service", "poll", "durable"]);
    let text = render_to_string(&results, |report, out| report.print(Detail::Full, out));
    assert!(text.contains("from its intended start") && text.contains("real start"), "{text}");
}

#[test]
fn a_round_shorter_than_50_ms_causes_a_warning() {
    let text_with_round_of_ms = |ms| {
        let mut results = sample_results();
        results.phases[1].rounds[2].elapsed = Duration::from_millis(ms);
        let text = render_to_string(&results, |report, out| report.print(Detail::Full, out));
        let json = with_report(&results, |report| report.to_json());
        assert_eq!(json["doubts"].as_array().unwrap().len(), text.matches("too short").count());
        text
    };
    let words = "of poll took 49 ms: too short for reliable MB/s. Raise --total.\n";
    assert!(text_with_round_of_ms(49).ends_with(words));
    assert!(!text_with_round_of_ms(50).contains("too short"));
}

#[test]
fn the_short_round_warning_names_the_setting_that_limited_the_round() {
    let mut results = sample_results();
    results.phases[1].rounds[2].elapsed = Duration::from_millis(49);
    for (duration, advice) in [
        (None, "Raise --total."),
        (Some(Duration::from_millis(1)), "Raise --duration."),
        (Some(Duration::from_secs(60)), "Raise the free space."),
    ] {
        let settings = Settings { duration, ..Settings::for_tests() };
        let warnings = with_report(&results, |report| {
            let percentiles = Percentiles::default();
            Report { settings: &settings, percentiles, ..*report }.validity_warnings()
        });
        assert!(warnings[0].ends_with(advice), "{warnings:?}");
    }
}

#[test]
fn a_baseline_that_varies_between_rounds_causes_a_warning() {
    let warnings = |baselines: [f64; 5]| {
        let mut results = sample_results();
        let sample = results.phases[1].rounds[0].clone();
        results.phases[1].rounds = baselines
            .map(|baseline| PhaseRound { baseline_metric_value: Some(baseline), ..sample.clone() })
            .into();
        with_report(&results, |report| report.validity_warnings())
    };
    let swung = warnings([1000.0, 500.0, 1500.0, 1000.0, 400.0]);
    assert!(swung.len() == 1 && swung[0].contains("baseline of poll varied by 50 %"), "{swung:?}");
    assert!(swung[0].ends_with("raise --rounds together with --total."), "{swung:?}");
    assert!(warnings([1000.0, 900.0, 1100.0, 1000.0, 100.0]).is_empty());
}

#[test]
fn a_varying_burst_of_the_baseline_causes_no_warning() {
    let mut results = sample_results();
    let sample = results.phases[0].rounds[0].clone();
    results.phases[0].rounds = [1000.0, 500.0, 1500.0, 1000.0, 400.0]
        .map(|burst| PhaseRound { baseline_metric_value: Some(burst), ..sample.clone() })
        .into();
    assert_eq!(with_report(&results, |report| report.validity_warnings()), [""; 0]);
}

#[test]
fn throughput_that_drifts_during_a_round_causes_a_warning() {
    let paced = |pacing, mb_per_s: [u64; 3], seconds: u64| {
        let mut results = sample_results();
        results.phases[0].pacing = pacing;
        let round = &mut results.phases[0].rounds[1];
        let start = Instant::now();
        let mut series = ThroughputSeries::new(start);
        for interval in 0..seconds * 10 {
            let rate = mb_per_s[(interval * 3 / (seconds * 10)) as usize];
            series.record(start + Duration::from_millis(interval * 100), rate * 100_000, 1);
        }
        (round.elapsed, round.throughput_series) = (Duration::from_secs(seconds), series);
        with_report(&results, |report| report.validity_warnings())
    };
    let warnings =
        |mb_per_s, seconds| paced(Pacing::ClosedLoop { outstanding: 1 }, mb_per_s, seconds);
    let fell = warnings([2000, 1000, 500], 6);
    assert!(fell[0].contains("append was not steady: 2000 MB/s in the first third"), "{fell:?}");
    assert!(fell[0].contains(", 500 in the last"), "{fell:?}");
    assert!(warnings([500, 1000, 2000], 6)[0].contains("not steady"));
    assert!(warnings([1000, 300, 900], 6).is_empty());
    assert!(warnings([2000, 1000, 500], 2).is_empty(), "too short to tell");
    let open = Pacing::OpenLoop { operations_per_s: 1.0 };
    assert!(paced(open, [2000, 1000, 500], 6).is_empty(), "drift is not checked in an open loop");
}

#[test]
fn falling_behind_the_schedule_causes_a_warning() {
    // The sample has 1000 acknowledgements in 750 ms, which is 1333 per second.
    let warnings = |operations_per_s| {
        let mut results = sample_results();
        results.phases[0].pacing = Pacing::OpenLoop { operations_per_s };
        with_report(&results, |report| report.validity_warnings())
    };
    assert!(warnings(1400.0).is_empty());
    let behind = warnings(3000.0);
    assert!(
        behind[0].contains("3000 operations per second were scheduled and 1333 acknowledged"),
        "{behind:?}"
    );
}

#[test]
fn durable_appends_without_a_device_flush_cause_a_warning() {
    let warnings = |write_cache: Option<&str>, fua, flushes| {
        let mut results = sample_results();
        for round in &mut results.phases[2].rounds {
            round.resource_usage = ResourceUsage::example_for_tests(1);
            round.resource_usage.device.as_mut().unwrap().flushes = flushes;
        }
        let device = crate::machine::Device {
            write_cache: write_cache.map(str::to_owned),
            fua_support_flag: fua,
            ..crate::machine::Device::default()
        };
        let machine = Machine { device: Some(device), ..Machine::default() };
        let settings = Settings::for_tests();
        let started = UNIX_EPOCH;
        let percentiles = Percentiles::default();
        Report {
            settings: &settings,
            machine: &machine,
            results: &results,
            started_at: started,
            percentiles,
        }
        .validity_warnings()
    };
    let reported = warnings(Some("write back"), Some(0), 0);
    assert!(reported.len() == 1 && reported[0].contains("was not durable"), "{reported:?}");
    // No warning if there was a flush, the cache is write-through, the device supports FUA, or its
    // properties are unknown.
    assert!(warnings(Some("write back"), Some(0), 1).is_empty());
    assert!(warnings(Some("write through"), Some(0), 0).is_empty());
    assert!(warnings(Some("write back"), Some(1), 0).is_empty());
    assert!(warnings(None, None, 0).is_empty());
}

/// Removing or moving one of these keys would break users' scripts.
#[test]
fn the_json_has_the_keys_that_scripts_rely_on() {
    let json = with_report(&sample_results(), |report| report.to_json());
    assert_eq!(json["schema"], 1);
    assert!(json["machine"].is_object());
    for phase in ["append", "poll", "durable"] {
        for key in ["mb_per_s", "messages_per_s"] {
            assert!(json[phase][key].is_number(), "{phase}.{key}");
        }
        for key in ["p50", "p90", "p99", "p999", "max"] {
            assert!(json[phase]["latency_us"][key].is_number(), "{phase}.latency_us.{key}");
        }
    }
    for key in ["write_mb_per_s", "read_mb_per_s", "sync_write_p50_us"] {
        assert!(json["ceiling"][key].is_number(), "ceiling.{key}");
    }
    for key in ["append", "poll", "durable_p50"] {
        assert!(json["ratio"][key].is_number(), "ratio.{key}");
    }
    // A ratio is the engine's result divided by the baseline's, so lower is better for latency.
    assert_eq!(
        (&json["ratio"]["append"], &json["ratio"]["durable_p50"]),
        (&json!(0.9), &json!(1.4))
    );
}

#[test]
fn a_phase_that_did_not_run_is_null_in_the_json() {
    let mut results = sample_results();
    results.phases.pop();
    results.synced_write_latencies = Synced::default();
    let json = with_report(&results, |report| report.to_json());
    for pointer in [
        "/durable",
        "/ratio/durable_p50",
        "/ratio_interval_95/durable_p50",
        "/ceiling/sync_write_p50_us",
        "/ceiling/sync_write_latency_us",
        "/ceiling/sync_write_percentiles_us",
    ] {
        assert_eq!(json.pointer(pointer), Some(&Value::Null), "{pointer}");
    }
    assert!(json.pointer("/ratio/append").unwrap().is_number());
}

#[test]
fn a_run_without_a_complete_round_reports_null_results() {
    let results = RunResults {
        phases: Settings::for_tests().phases(None),
        synced_write_latencies: Synced::default(),
        granted_io_features: None,
        matched_baseline_file_count: None,
        device_iops: None,
        mean_batch_bytes: 1,
        completed_rounds: 0,
        end_reason: RunEndReason::Interrupted,
        notes: Vec::new(),
    };
    let json = with_report(&results, |report| report.to_json());
    assert_eq!(json["ratio"], json!({ "append": null, "poll": null, "durable_p50": null }));
    for pointer in ["/append", "/poll", "/durable", "/ceiling/write_mb_per_s"] {
        assert_eq!(json.pointer(pointer), Some(&Value::Null), "{pointer}");
    }
    assert_eq!(json["ended"], "interrupted");
}

#[test]
fn json_numbers_are_non_negative_and_time_keys_include_a_unit() {
    fn assert_non_negative_and_times_have_units(path: &str, value: &Value) {
        match value {
            Value::Object(map) => {
                map.iter().for_each(|(key, value)| {
                    assert_non_negative_and_times_have_units(&format!("{path}/{key}"), value)
                });
            }
            Value::Array(all) => {
                all.iter().for_each(|value| assert_non_negative_and_times_have_units(path, value))
            }
            Value::Number(number) => {
                let may_shrink = path.ends_with("/page_cache_growth_bytes");
                assert!(number.as_f64().unwrap() >= 0.0 || may_shrink, "{path}: {number}");
                let is_time = path.contains("latency") || path.contains("p50");
                let has_unit = path.contains("_us") || path.starts_with("/ratio");
                assert!(!is_time || has_unit, "{path} has no unit");
            }
            _ => {}
        }
    }
    assert_non_negative_and_times_have_units(
        "",
        &with_report(&sample_results(), |report| report.to_json()),
    );
}

#[test]
fn the_saturated_resource_is_reported_as_the_bottleneck() {
    // The simulated disk can do 360 writes and 2,000 MB per second. The last case has rounds that
    // are too short to identify a bottleneck.
    for (writes, mb, thread_ms, elapsed_ms, expected) in [
        (500, 100, 100, 1500, "iops"),
        (400, 2990, 1500, 1500, "bandwidth"),
        (10, 100, 1400, 1500, "cpu"),
        (10, 100, 100, 1500, "unknown"),
        (500, 100, 100, 10, "unknown"),
    ] {
        let mut results = sample_results();
        for round in &mut results.phases[0].rounds {
            round.elapsed = Duration::from_millis(elapsed_ms);
            round.resource_usage = ResourceUsage::example_for_tests(mb * 1_000_000);
            round.resource_usage.device.as_mut().unwrap().writes = writes;
            round.resource_usage.busiest_thread_cpu_time = Some(Duration::from_millis(thread_ms));
        }
        let limit = &with_report(&results, |report| report.to_json())["append"]["limit"];
        assert_eq!(limit["resource"], expected, "{limit}");
        results.phases[0].pacing = Pacing::ClosedLoop { outstanding: 1 };
        let lone = &with_report(&results, |report| report.to_json())["append"]["limit"];
        assert_eq!(lone["resource"], expected.replace("cpu", "unknown"), "{lone}");
    }
}

#[test]
fn a_busy_machine_causes_a_warning() {
    let warnings = |cpu_utilisation| {
        let load = Some(crate::machine::BackgroundCpuLoad { cpu_utilisation, load_average: 15.0 });
        let machine = &Machine { background_load: load, ..Machine::default() };
        let percentiles = Percentiles::default();
        with_report(&sample_results(), |report| {
            Report { machine, percentiles, ..*report }.validity_warnings()
        })
    };
    assert!(warnings(0.5).concat().contains("CPUs 50 % used"));
    assert!(warnings(0.0).is_empty());
}

#[test]
fn a_printed_percentage_is_the_quotient_of_the_printed_rates() {
    let mut results = sample_results();
    // The median of the rounds' ratios is 50 %, whereas the ratio of the medians (713 / 739) is
    // 96.5 %.
    let pairs = [(300.0, 600.0), (713.0, 1470.0), (900.0, 739.0)];
    for (round, (engine, baseline)) in results.phases[0].rounds.iter_mut().zip(pairs) {
        (
            round.engine_metric_value,
            round.baseline_metric_value,
            round.workload_matched_baseline_mb_per_s,
        ) = (engine, Some(baseline), Some(baseline));
    }
    let text = render_to_string(&results, |report, out| report.print(Detail::Full, out));
    assert!(text.contains("713 MB/s, 96.5 % of raw (sequential write: 739 MB/s)"), "{text}");
    assert!(text.contains("96.5 % of matched (739 MB/s)"), "{text}");
    assert_eq!(with_report(&results, |report| report.to_json())["ratio"]["append"], 0.5);
}

/// Returns the text report and the HTML page, with non-breaking spaces replaced by ordinary ones.
fn render_text_and_html(report: &Report<'_>) -> [String; 2] {
    let mut text = Vec::new();
    report.print(Detail::Full, &mut text).unwrap();
    [String::from_utf8(text).unwrap(), html::render_page(&report.to_json()).replace('\u{a0}', " ")]
}

#[test]
fn the_html_page_headlines_the_synced_rate_and_labels_the_unsynced_rate_as_burst() {
    let mut results = sample_results();
    let [_, page] = with_report(&results, render_text_and_html);
    for words in [
        "append with the final sync</h3><div class=\"big\">450 <small>MB/s",
        "75 % of raw I/O (600 MB/s)",
        "75 % of raw speed with its sync (600 MB/s)",
        "burst: 1,800 MB/s, 90 % of raw",
        "append, round 1: 75 %",
    ] {
        assert!(page.contains(words), "{words}");
    }
    results.phases[0]
        .rounds
        .iter_mut()
        .for_each(|round| round.synced_engine_and_baseline_mb_per_s = None);
    let [text, page] = with_report(&results, render_text_and_html);
    assert!(text.contains("append   burst: 1,800") && page.contains("<h3>append, burst</h3>"));
}

#[test]
fn reports_state_how_often_the_engine_and_the_baseline_synced() {
    for (syncs, counts) in [
        (0, "engine 0 in 6.00 GB, raw 0 in 3.00 GB"),
        (2, "engine 12 in 6.00 GB, raw 6 in 3.00 GB"),
    ] {
        let mut results = sample_results();
        for round in &mut results.phases[0].rounds {
            round.same_sync_rate_baseline = Some(SameSyncRateBaseline {
                raw_io_mb_per_s: 500.0,
                raw_io_syncs: syncs,
                raw_io_bytes: 1_000_000_000,
                engine_syncs: 2 * syncs,
                engine_bytes: 2_000_000_000,
                capped: false,
            });
        }
        for shown in with_report(&results, render_text_and_html) {
            assert!(shown.contains(counts), "{shown}");
            let sentence = "Appends reach 90 % of raw that syncs as often (500 MB/s).";
            assert_eq!(shown.contains(sentence), syncs > 0);
        }
    }
}

#[test]
fn reports_say_ext4_has_no_journal_only_if_it_is_known_to_have_none() {
    for ext4_journal in [Some(false), Some(true), None] {
        let machine = &Machine { has_ext4_journal: ext4_journal, ..Machine::default() };
        let percentiles = Percentiles::default();
        for shown in with_report(&sample_results(), |it| {
            render_text_and_html(&Report { machine, percentiles, ..*it })
        }) {
            assert_eq!(shown.contains("ext4 has no journal"), ext4_journal == Some(false));
        }
    }
}
