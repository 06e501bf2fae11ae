//! `stats`: checks the statistics against the output of `show` for the same data.

use serde_json::Value;

use crate::engine::populated_engine;
use crate::schema::run_json;
use crate::support::{ScratchDir, Segment, iggy_fixture_partition, run, try_run};

fn u64_field_of_each(lines: &[Value], name: &str) -> Vec<u64> {
    lines.iter().map(|line| line[name].as_u64().expect("a number")).collect()
}

#[test]
fn statistics_agree_with_the_output_of_show() {
    let real = iggy_fixture_partition();
    let stats = run("stats --json", &real, 0).json();
    let batches = run("show --ndjson", &real, 0).json_lines();
    let messages = run("show --ndjson --messages", &real, 0).json_lines();
    assert_eq!((&stats["schema"], &stats["batches"]), (&1.into(), &20.into()));
    assert_eq!((&stats["messages"], &stats["bytes"]), (&1548.into(), &705_197.into()));
    assert_eq!((&stats["first_offset"], &stats["last_offset"]), (&0.into(), &1547.into()));
    let payloads = u64_field_of_each(&messages, "payload_length");
    assert_eq!(stats["payload_bytes"], payloads.iter().sum::<u64>());

    let times = u64_field_of_each(&batches, "base_timestamp");
    let gaps: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    let delays: Vec<u64> = messages
        .iter()
        .map(|m| m["base_timestamp"].as_u64().zip(m["origin_timestamp"].as_u64()))
        .map(|pair| pair.map(|(server, producer)| server - producer).expect("numbers"))
        .collect();
    let expected = [
        ("batch_bytes", u64_field_of_each(&batches, "batch_length")),
        ("batch_messages", u64_field_of_each(&batches, "message_count")),
        ("payload_bytes", payloads),
        ("gap_us", gaps),
        ("delay_us", delays),
    ];
    let histograms = stats["histograms"].as_array().expect("a list");
    for (histogram, (name, mut values)) in histograms.iter().zip(expected) {
        values.sort_unstable();
        assert_eq!(histogram["name"], name);
        assert_eq!(histogram["count"], values.len());
        assert_eq!(histogram["min"], values[0]);
        assert_eq!(histogram["max"], values[values.len() - 1]);
        assert_eq!(histogram["mean"], values.iter().sum::<u64>() / values.len() as u64);
        let median = values[(values.len() - 1) / 2];
        let p50 = histogram["p50"].as_u64().expect("a number");
        assert!(p50 <= median && median - p50 <= median / 8, "{name}: {p50}, {median}");
        let buckets = histogram["buckets"].as_array().expect("a list");
        for bucket in buckets {
            let range = bucket["from"].as_u64().unwrap()..bucket["to"].as_u64().unwrap();
            let count = values.iter().filter(|value| range.contains(value)).count();
            assert_eq!(bucket["count"], count, "{name} {range:?}");
        }
        assert_eq!(u64_field_of_each(buckets, "count").iter().sum::<u64>(), values.len() as u64);
    }
    let rate = &stats["bytes_per_second"];
    let step = rate["step_us"].as_u64().expect("a number");
    let values = rate["values"].as_array().expect("a list");
    let bytes: u64 = values.iter().map(|v| v.as_u64().expect("a number") * step / 1_000_000).sum();
    assert!(bytes.abs_diff(705_197) < 100, "{bytes}");
}

#[test]
fn statistics_count_only_the_selected_messages() {
    let real = iggy_fixture_partition();
    let stats = |flags| run_json(&format!("stats {flags}"), &real, 0);
    let some = stats("--offset 10..20");
    assert_eq!((&some["messages"], &some["batches"]), (&10.into(), &1.into()));
    let none = stats("--id 99999999999999999999");
    assert_eq!((&none["messages"], &none["batches"]), (&0.into(), &0.into()));
    assert!(none["first_offset"].is_null() && none["histograms"][0]["p50"].is_null());
}

#[test]
fn the_svg_chart_is_written_and_never_overwrites_a_file() {
    let scratch = ScratchDir::new();
    let log = Segment::new(0, 0, &[1, 2, 3, 4]).write(&scratch, "p");
    let svg = scratch.join("out.svg");
    let name = svg.to_str().expect("UTF-8");
    run(&format!("stats --svg {name}"), &log, 0);
    let drawing = std::fs::read_to_string(&svg).expect("written");
    assert!(drawing.starts_with("<svg ") && drawing.ends_with("</svg>\n"));
    assert_eq!(drawing.matches("<rect").count(), drawing.matches("</title></rect>").count() + 1);
    assert_eq!(drawing.matches("<text").count(), drawing.matches("</text>").count());
    assert!(drawing.contains("batch size: mean") && drawing.contains("bytes per second"));
    for label in ["batches", "messages", "throughput", "server time (UTC)", "0", "22:13:20.000"] {
        assert!(drawing.contains(&format!(">{label}</text>")), "no axis label {label}");
    }
    assert_eq!(run("stats --svg -", &log, 0).out, drawing);
    // Neither an existing chart nor a segment that is named by mistake is overwritten.
    let before = std::fs::read(&log).expect("read");
    for path in [name, log.to_str().expect("UTF-8")] {
        assert!(run(&format!("stats --svg {path}"), &log, 2).err.contains("create"));
    }
    assert_eq!(std::fs::read(&log).expect("read"), before);
    assert_eq!(std::fs::read_to_string(&svg).expect("read"), drawing);
}

#[test]
fn messages_without_an_origin_time_show_none_and_have_no_delay() {
    let (scratch, _engine) = populated_engine(false);
    for command in ["show", "show --messages", "stats"] {
        let out = run(command, &scratch, 0).out;
        assert!(!["origin", "1970-", "delay"].iter().any(|it| out.contains(it)), "{out}");
    }
    let stats = try_run("stats --json", &scratch).json();
    assert!(stats["histograms"][4]["count"] == 0 && stats["from_the_future"] == 0, "{stats}");
}
