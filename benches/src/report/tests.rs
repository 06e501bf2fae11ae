//! Tests that check the text and JSON reports of known samples against the expected output.

use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{env, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use serde_json::{Value, json};

use super::*;
use crate::latency::Latency;
use crate::phases::phase_stats::PhaseStats;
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

/// Asserts that the file at `path` in this crate contains `text`. `CORELOG_UPDATE=1` rewrites it.
pub(crate) fn assert_matches_file(path: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if env::var_os("CORELOG_UPDATE").is_some() {
        fs::write(&file, text).unwrap();
    }
    let is_current = fs::read_to_string(file).unwrap() == text;
    assert!(is_current, "{path} differs, and CORELOG_UPDATE=1 rewrites it as:\n{text}");
}

/// Returns a round of 250 ms with a latency sample for each millisecond from 1 to 1000.
fn sample_round(second: u64, megabytes: u64, baseline: f64) -> PhaseRound {
    let start = Instant::now();
    let mut stats = PhaseStats::new(start);
    stats.end = start + Duration::from_millis(250);
    stats.bytes = megabytes * 1_000_000;
    stats.messages = megabytes * 1000;
    stats.service_time = sample_latency();
    // The round has three intervals of up to 100 ms. Record in the first, and in the third, which
    // lasts only 50 ms.
    for at in [50, 240].map(|ms| start + Duration::from_millis(ms)) {
        stats.throughput_series.record(at, stats.bytes / 2, stats.messages / 2);
    }
    if second == 0 {
        (1..=1000).for_each(|ms| stats.latency_by_second.record(start, Duration::from_millis(ms)));
    }
    let usage = ResourceUsage::example_for_tests(1_500_000_000);
    PhaseRound::new(Duration::from_secs(second), stats, usage, Some(baseline))
}

fn set_elapsed(round: &mut PhaseRound, elapsed: Duration) {
    round.stats.end = round.stats.end - round.stats.elapsed() + elapsed;
}

fn sample_results() -> RunResults {
    let mut phases = Settings::for_tests().phases(None);
    for (second, (appended_mb, polled_mb)) in (0..).zip([(475, 200), (450, 225), (425, 240)]) {
        phases[0].rounds.push(PhaseRound {
            final_sync_time: Some(Duration::from_millis(750)),
            burst_baseline_mb_per_s: Some(2000.0),
            workload_matched_baseline_mb_per_s: Some(1875.0),
            ..sample_round(second, appended_mb, 600.0)
        });
        phases[1].rounds.push(PhaseRound {
            workload_matched_baseline_mb_per_s: Some(937.5),
            ..sample_round(second, polled_mb, 1000.0)
        });
        phases[2].rounds.push(sample_round(second, 1, 400_000.0));
    }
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
    inspect(&Report {
        settings: &Settings::for_tests(),
        machine: &Machine::default(),
        results,
        started_at: UNIX_EPOCH + Duration::from_millis(1_796_035_699_500),
        percentiles: Percentiles::default(),
    })
}

fn json_of(results: &RunResults) -> Value {
    with_report(results, |report| report.to_json())
}

fn text_of(results: &RunResults, detail: Detail) -> String {
    render_to_string(results, |report, out| report.print(detail, out))
}

fn warnings_on(machine: &Machine, results: &RunResults) -> Vec<String> {
    with_report(results, |report| {
        Report { machine, percentiles: Percentiles::default(), ..*report }.validity_warnings()
    })
}

fn warnings_of(results: &RunResults) -> Vec<String> {
    warnings_on(&Machine::default(), results)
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
    let mut json = json_of(&sample_results());
    // These values depend on the build.
    json["program"]["version"] = json!("0.0.0");
    json["program"]["optimised"] = json!(true);
    json["program"]["commit"].take();
    json["machine"]["architecture"] = json!("x86_64");
    assert_matches_file("src/report/golden.json", &format!("{json:#}\n"));
}

#[test]
fn the_text_report_matches_the_golden_file() {
    let results = sample_results();
    assert_matches_file("src/report/golden.txt", &text_of(&results, Detail::Brief));
    assert_matches_file("src/report/golden-verbose.txt", &text_of(&results, Detail::Full));
}

#[test]
fn the_brief_report_marks_what_an_interrupted_run_did_not_measure() {
    let mut results = RunResults { end_reason: RunEndReason::Interrupted, ..sample_results() };
    results.phases.iter_mut().zip([1, 0, 0]).for_each(|(phase, n)| phase.rounds.truncate(n));
    let round = &mut results.phases[0].rounds[0];
    round.baseline_metric_value = None;
    round.burst_baseline_mb_per_s = None;
    let text = text_of(&results, Detail::Brief);
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "append with the final sync 475 MB/s 990 ms cold poll not run",
        "One round of 475 MB",
        "warning: The run was interrupted",
    ] {
        assert!(words.contains(expected), "{text}");
    }
}

#[test]
fn appends_that_keep_up_with_synced_raw_writes_are_limited_by_bandwidth() {
    let mut results = sample_results();
    for round in &mut results.phases[0].rounds {
        // This is a fifth of the baseline's burst, and 95 % of its rate with the final sync.
        round.resource_usage = ResourceUsage::example_for_tests(570_000_000);
        round.stats.bytes = 570_000_000;
    }
    let limit = &json_of(&results)["append"]["limit"];
    let percent = |key: &str| (limit[key].as_f64().unwrap() * 100.0).round();
    assert_eq!((percent("bandwidth_share"), percent("sustained_bandwidth_share")), (19.0, 95.0));
    for shown in with_report(&results, render_text_and_html) {
        assert!(shown.contains("Appends are limited by the disk"), "{shown}");
    }
}

#[test]
fn each_row_and_its_limit_use_the_fastest_baseline() {
    let mut results = sample_results();
    for round in &mut results.phases[0].rounds {
        // The device writes 100 % of the burst's baseline, and 25 % of the fastest one.
        round.resource_usage = ResourceUsage::example_for_tests(3_000_000_000);
        round.same_sync_rate_baseline = Some(SameSyncRateBaseline {
            raw_io_mb_per_s: 8000.0,
            raw_io_syncs: 9,
            raw_io_bytes: round.stats.bytes,
            engine_syncs: 9,
            engine_bytes: round.stats.bytes,
            capped: false,
        });
        round.use_fastest_baselines();
    }
    for round in &mut results.phases[1].rounds {
        round.workload_matched_baseline_mb_per_s = Some(1800.0);
        round.use_fastest_baselines();
    }
    let json = json_of(&results);
    assert_eq!(json["append"]["ceiling"], 8000.0);
    assert_eq!(json["append"]["limit"]["resource"], "unknown");
    assert_eq!(json["ratio"]["poll"], 0.5);
}

#[test]
fn the_csv_time_series_matches_the_golden_file() {
    let text = render_to_string(&sample_results(), |report, out| report.write_csv(out));
    assert_matches_file("src/report/golden.csv", &text);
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
    round.start_time_in_run = Duration::from_secs(10);
    set_elapsed(round, Duration::from_millis(2500));
    round.stats.latency_by_second = PerSecondLatencies::new(start);
    round.stats.latency_by_second.record(at(100), Duration::from_millis(7));
    round.stats.latency_by_second.record(at(2400), Duration::from_millis(900));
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
    phase.pacing = Pacing::OpenLoop { operations_per_s: 1000.0 };
    // The load generator stalled for a second, so every operation started late.
    for round in &mut phase.rounds {
        let mut late = Latency::default();
        (1..=1000).for_each(|ms| late.record(Duration::from_millis(1000 + ms)));
        round.stats.response_time = Some(late);
    }
    let json = json_of(&results);
    assert_eq!(
        (&json["append"]["loop"], &json["poll"]["loop"]),
        (&json!("open"), &json!("closed"))
    );
    assert_eq!(json["append"]["scheduled_operations_per_s"], 1000.0);
    let p50 = |key: &str| json["append"][key]["p50"].as_f64().unwrap();
    assert!(p50("latency_us") > 1_400_000.0 && p50("service_latency_us") < 600_000.0);
    assert!(json["poll"]["service_latency_us"].is_null());

    let tags: Vec<String> = parse_hdr_log(&render_to_string(&results, |report, out| {
        report.write_hdr_histogram_log(out)
    }))
    .into_iter()
    .map(|(tag, ..)| tag)
    .collect();
    assert_eq!(tags[..4], ["append", "append.service", "poll", "durable"]);
    let text = text_of(&results, Detail::Full);
    assert!(text.contains("from its intended start") && text.contains("real start"), "{text}");
}

#[test]
fn a_round_shorter_than_50_ms_causes_a_warning() {
    let text_with_round_of_ms = |ms| {
        let mut results = sample_results();
        set_elapsed(&mut results.phases[1].rounds[2], Duration::from_millis(ms));
        let text = text_of(&results, Detail::Full);
        let json = json_of(&results);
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
    set_elapsed(&mut results.phases[1].rounds[2], Duration::from_millis(49));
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
        warnings_of(&results)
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
        .map(|burst| PhaseRound { burst_baseline_mb_per_s: Some(burst), ..sample.clone() })
        .into();
    assert_eq!(warnings_of(&results), [""; 0]);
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
        set_elapsed(round, Duration::from_secs(seconds));
        round.stats.throughput_series = series;
        warnings_of(&results)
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
    // The sample has 3000 acknowledgements in 750 ms, which is 4000 per second.
    let warnings = |operations_per_s| {
        let mut results = sample_results();
        results.phases[0].pacing = Pacing::OpenLoop { operations_per_s };
        warnings_of(&results)
    };
    assert!(warnings(4200.0).is_empty());
    let behind = warnings(9000.0);
    assert!(
        behind[0].contains("9000 operations per second were scheduled and 4000 acknowledged"),
        "{behind:?}"
    );
}

#[test]
fn durable_appends_without_a_device_flush_cause_a_warning() {
    let warnings = |write_cache: Option<&str>, fua, flushes| {
        let mut results = sample_results();
        for round in &mut results.phases[2].rounds {
            round.resource_usage = ResourceUsage::example_for_tests(1);
            round.resource_usage.device_flushes = Some(flushes);
        }
        let device = crate::machine::Device {
            write_cache: write_cache.map(str::to_owned),
            fua_support_flag: fua,
            ..crate::machine::Device::default()
        };
        warnings_on(&Machine { device: Some(device), ..Machine::default() }, &results)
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

#[test]
fn a_phase_that_did_not_run_is_null_in_the_json() {
    let mut results = sample_results();
    results.phases.pop();
    results.synced_write_latencies = Synced::default();
    let json = json_of(&results);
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
        mean_batch_bytes: 1,
        end_reason: RunEndReason::Interrupted,
        ..RunResults::default()
    };
    let json = json_of(&results);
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
    assert_non_negative_and_times_have_units("", &json_of(&sample_results()));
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
            set_elapsed(round, Duration::from_millis(elapsed_ms));
            round.resource_usage = ResourceUsage::example_for_tests(mb * 1_000_000);
            round.resource_usage.device_writes = Some(writes);
            round.resource_usage.busiest_thread_cpu_s = Some(f64::from(thread_ms) / 1e3);
        }
        let limit = &json_of(&results)["append"]["limit"];
        assert_eq!(limit["resource"], expected, "{limit}");
        results.phases[0].pacing = Pacing::ClosedLoop { outstanding: 1 };
        let lone = &json_of(&results)["append"]["limit"];
        assert_eq!(lone["resource"], expected.replace("cpu", "unknown"), "{lone}");
    }
}

#[test]
fn a_device_that_did_much_more_than_the_run_causes_one_warning() {
    // A round lasts 1.5 s, and has 1000 operations.
    for (own_mb, device_mb, warns) in
        [(100, 1000, true), (1000, 1900, false), (1, 25, false), (1, 45, false), (1, 50, true)]
    {
        let mut results = sample_results();
        for round in results.phases.iter_mut().flat_map(|phase| &mut phase.rounds) {
            round.resource_usage.process_written_bytes = Some(own_mb * 1_000_000);
            round.resource_usage.device_written_bytes = Some(device_mb * 1_000_000);
            round.resource_usage.device_writes = Some(2000);
        }
        let warnings = warnings_of(&results);
        assert_eq!(warnings.len(), usize::from(warns), "{device_mb} MB: {warnings:?}");
        assert_eq!(warnings.concat().contains("another program"), warns);
    }
}

#[test]
fn the_slowest_append_is_the_slowest_of_all_phases_that_append() {
    let mut results = sample_results();
    results.phases[0].pacing = Pacing::OpenLoop { operations_per_s: 1.0 };
    results.phases[1].rounds[0].stats.service_time.record(Duration::from_secs(9));
    results.phases[2].rounds[0].stats.service_time.record(Duration::from_secs(7));
    for shown in with_report(&results, render_text_and_html) {
        assert!(shown.contains("The slowest append took 7 s."), "{shown}");
    }
}

#[test]
fn a_busy_machine_causes_a_warning() {
    let warnings = |cpu_utilisation| {
        let load = Some(crate::machine::BackgroundCpuLoad { cpu_utilisation, load_average: 15.0 });
        warnings_on(&Machine { background_load: load, ..Machine::default() }, &sample_results())
    };
    assert!(warnings(0.5).concat().contains("CPUs 50 % used"));
    assert!(warnings(0.0).is_empty());
}

#[test]
fn a_printed_percentage_and_the_stored_ratio_are_the_quotient_of_the_printed_rates() {
    let mut results = sample_results();
    // The median of the rounds' ratios is 50 %, whereas the ratio of the medians (713 / 739) is
    // 96.5 %.
    let pairs = [(300, 600.0), (713, 1470.0), (900, 739.0)];
    for (round, (megabytes, baseline)) in results.phases[0].rounds.iter_mut().zip(pairs) {
        round.stats.bytes = megabytes * 1_000_000;
        round.baseline_metric_value = Some(baseline);
    }
    let words = Vec::from_iter(text_of(&results, Detail::Brief).split_whitespace()).join(" ");
    assert!(words.contains("final sync 713 MB/s 739 MB/s 96.5 %"), "{words}");
    let json = json_of(&results);
    assert_eq!(json["append"]["mb_per_s"], 713.0);
    assert_eq!(json["ceiling"]["write_mb_per_s"], 739.0);
    assert_eq!(json["ratio"]["append"], 713.0 / 739.0);
}

#[test]
fn the_interval_of_a_ratio_omits_rounds_without_a_baseline() {
    let mut phase = sample_results().phases.remove(1);
    phase.rounds = vec![phase.rounds[1].clone(); 7];
    phase.rounds[6].baseline_metric_value = None;
    assert_eq!(phase.baseline_ratio_confidence_interval(), Some((0.9, 0.9)));
    phase.rounds[5].baseline_metric_value = None;
    assert_eq!(phase.baseline_ratio_confidence_interval(), None);
}

/// Returns the text report and the HTML page, with non-breaking spaces replaced by ordinary ones.
fn render_text_and_html(report: &Report<'_>) -> [String; 2] {
    let mut text = Vec::new();
    report.print(Detail::Full, &mut text).unwrap();
    [String::from_utf8(text).unwrap(), html::render_page(&report.to_json()).replace('\u{a0}', " ")]
}

#[test]
fn the_html_page_headlines_the_synced_rate_and_labels_the_unsynced_rate_as_burst() {
    let results = sample_results();
    let [_, page] = with_report(&results, render_text_and_html);
    for words in [
        "append with the final sync</h3><div class=\"big\">450 <small>MB/s",
        "75 % of raw I/O (600 MB/s)",
        "75 % of raw speed with its sync (600 MB/s)",
        "burst: 1,800 MB/s, 90 % of raw",
        "append, round 2: 75 %",
    ] {
        assert!(page.contains(words), "{words}");
    }
}

#[test]
fn reports_state_how_often_the_engine_and_the_baseline_synced() {
    for (syncs, capped, counts) in [
        (0, false, "engine 0 in 6.00 GB, raw 0 in 3.00 GB"),
        (2, false, "engine 12 in 6.00 GB, raw 6 in 3.00 GB"),
        (2, true, "raw that syncs once per --ceiling-block"),
    ] {
        let mut results = sample_results();
        for round in &mut results.phases[0].rounds {
            round.same_sync_rate_baseline = Some(SameSyncRateBaseline {
                raw_io_mb_per_s: 500.0,
                raw_io_syncs: syncs,
                raw_io_bytes: 1_000_000_000,
                engine_syncs: 2 * syncs,
                engine_bytes: 2_000_000_000,
                capped,
            });
        }
        for shown in with_report(&results, render_text_and_html) {
            assert!(shown.contains(counts), "{shown}");
            let sentence = "Appends reach 90 % of raw that syncs as often (500 MB/s).";
            assert_eq!(shown.contains(sentence), syncs > 0 && !capped);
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
