//! Parses every line of the metrics by the rules of the exposition format, as a Prometheus server
//! would.

use std::collections::BTreeMap;
use std::net::TcpStream;

use corelog_testkit::broker::Metrics;

use crate::messages::{PollFrom, poll_body};
use crate::test_broker::TestBroker;

#[test]
fn requests_are_counted_in_valid_exposition_format() {
    let broker = TestBroker::start_with_metrics();
    let http = broker.http();
    http.await_metric_value("corelog_broker_connections", 0.0);
    let mut client = broker.log_in_with_topic(2, &[]);
    for sent in 1..=10 {
        client.send_ok(1, &["a", "b"]);
        // Waiting for the metric also spaces the sends apart. The latency histogram records only a
        // sample of the appends that are less than 20 us apart, and this test expects all ten.
        http.await_metric_value("corelog_append_batches_total", sent.into());
    }
    for partition in 0..2 {
        client.query(100, &poll_body(partition, PollFrom::First, 100));
    }
    assert_eq!(client.execute(130, &[2, 1, b'x']).body_error_code(), 1009);
    assert_eq!(client.query(9999, &[]).status(), 3);
    assert_eq!(broker.connect().log_in("wrong").eviction_reason(), 9);
    let expected = [
        ("corelog_append_messages_total", 20.0),
        (r#"corelog_append_seconds_count{ack="durable"}"#, 10.0),
        (r#"corelog_append_seconds_bucket{ack="durable",le="+Inf"}"#, 10.0),
        (r#"corelog_broker_requests_total{command="SendMessages"}"#, 10.0),
        (r#"corelog_broker_requests_total{command="PollMessages"}"#, 2.0),
        (r#"corelog_broker_requests_total{command="unknown"}"#, 1.0),
        (r#"corelog_broker_errors_total{code="1009"}"#, 1.0),
        (r#"corelog_broker_errors_total{code="3"}"#, 1.0),
        (r#"corelog_broker_logins_total{result="done"}"#, 1.0),
        (r#"corelog_broker_logins_total{result="refused"}"#, 1.0),
        ("corelog_broker_connections_accepted_total", 2.0),
        ("corelog_broker_evictions_total", 1.0),
        ("corelog_broker_memory_bytes", 0.0),
    ];
    expected.into_iter().for_each(|(selector, value)| http.await_metric_value(selector, value));
    for name in ["corelog_broker_received_bytes_total", "corelog_broker_sent_bytes_total"] {
        http.await_metric(name, |bytes| bytes > 5_000.0);
    }
    let samples = http.metrics();
    assert!(samples.sum("process_resident_memory_bytes") > 1e6);
    assert!(samples.sum("process_max_fds") >= samples.sum("process_open_fds").max(1.0));
    assert_buckets_are_cumulative(&samples);
    // Counters keep increasing, and a scrape does not reset them.
    client.send_to(0, &["c"]);
    http.await_metric_value("corelog_append_batches_total", 11.0);
    http.await_status_and_body("/metrics?x", 200, "corelog_build_info");
    let later = http.metrics().0;
    for (series, value) in &samples.0 {
        let grows = series.split('{').next().unwrap().ends_with("_total");
        assert!(!grows || later[series] >= *value, "{series} decreased");
    }
}

#[test]
fn every_shard_exports_zero_counters_for_commands_it_has_not_served() {
    let broker = TestBroker::start_with(|config| {
        (config.shards, config.metrics) = (Some(12), "127.0.0.1:0".parse().ok());
    });
    (0..60).for_each(|_| assert_eq!(broker.connect().query(1, &[]).status(), 0));
    broker.http().await_metric_value("corelog_broker_requests_total", 60.0);
    let samples = broker.http().metrics();
    assert_eq!(samples.sum(r#"corelog_broker_requests_total{command="SendMessages"}"#), 0.0);
    assert_eq!(samples.0.keys().filter(|series| series.contains("SendMessages")).count(), 12);
}

fn assert_buckets_are_cumulative(samples: &Metrics) {
    let mut histograms: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
    for (series, value) in samples.0.iter().filter(|(series, _)| series.contains("_bucket{")) {
        let (labels, end) = series.split_once("le=\"").unwrap();
        let end = end.trim_end_matches("\"}").replace("+Inf", "inf").parse().unwrap();
        histograms.entry(labels.to_owned()).or_default().push((end, *value));
    }
    assert!(histograms.len() >= 10);
    for (labels, mut buckets) in histograms {
        buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
        assert!(buckets.windows(2).all(|two| two[0].1 <= two[1].1), "{labels} {buckets:?}");
        assert_eq!(buckets.last().unwrap().0, f64::INFINITY);
    }
}

#[test]
fn the_http_endpoint_rejects_bad_requests_and_reports_unhealthy_during_shutdown() {
    let mut broker = TestBroker::start_with_metrics();
    let http = broker.http();
    assert_eq!(http.get("/health"), (200, "serving\n".to_owned()));
    assert_eq!(http.get("/").0, 404);
    assert_eq!(http.get("/metrics/../../etc/passwd").0, 404);
    let status = |request: &str| {
        http.send_raw_request(request).unwrap().split(' ').nth(1).unwrap().to_owned()
    };
    assert_eq!(status("POST /metrics HTTP/1.1\r\n\r\n"), "405");
    assert_eq!(status("anything\r\n\r\n"), "400");
    assert_eq!(status(&format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(20_000))), "431");
    // Idle connections delay other HTTP requests only briefly, however many there are.
    let slow: Vec<TcpStream> = (0..3).map(|_| TcpStream::connect(http.0).unwrap()).collect();
    assert_eq!(http.get("/health").0, 200);
    drop(slow);
    // A stopping broker reports itself as unhealthy, but serves metrics until it exits.
    let mut busy = broker.connect();
    let frame = busy.encode_frame(2, 1, &[1; 100]);
    busy.send_raw(&frame[..300]);
    broker.connect().query(1, &[]);
    broker.begin_shutdown();
    assert_eq!(http.get("/health"), (503, "stopping\n".to_owned()));
    http.await_metric_value("corelog_broker_stopping", 1.0);
}

#[test]
fn the_http_endpoint_describes_the_topic_options_as_json() {
    let broker = TestBroker::start_with_metrics();
    let options = |scope| broker.http().get(&format!("/options/{scope}"));
    let rows: Vec<serde_json::Value> = serde_json::from_str(&options("topic").1).unwrap();
    let row = |key| rows.iter().find(|row| row["key"] == key).unwrap();
    assert_eq!(row("segment_size")["default_value"].to_string(), "[0,0,0,64,0,0,0,0]");
    assert_eq!(
        ["segment_size", "enforce_fsync", "durability"].map(|key| &row(key)["kind"]),
        ["uint64", "bool", "string"]
    );
    assert!(rows.iter().all(|row| row["description"].is_string()));
    assert_eq!(["stream", "user"].map(options), [(); 2].map(|()| (200, "[]".to_owned())));
    assert_eq!(["group", "", "topic/x"].map(|scope| options(scope).0), [400; 3]);
}
