//! The size and the traffic of each topic in `/metrics`.

use std::fs;

use corelog_testkit::broker::{BrokerHttpClient, Metrics};
use corelog_testkit::wait::until;

use crate::client::{Client, encode_name};
use crate::launch::{self, log_in, temp_dir};
use crate::messages::{
    DURABLE_1_MIB_SEGMENTS, PollFrom, STREAM, TOPIC, encode_batch, encode_create_topic,
    encode_topic_path, parse_poll, poll_body,
};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::payload_prefix;
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, segment_paths};
use crate::test_broker::TestBroker;

const CREATE_STREAM: u8 = 128;
const CREATE_TOPIC: u8 = 132;
const DELETE_TOPIC: u8 = 134;
const PURGE_TOPIC: u8 = 135;
/// The length of a poll reply's header, which precedes its batches.
const POLL_REPLY_HEADER_LEN: usize = 16;

fn create_topic(client: &mut Client, topic: &str) {
    client.execute(CREATE_TOPIC, &encode_create_topic(STREAM, 1, topic, &[])).expect_ok();
}

fn topic_metric_value(metrics: &Metrics, metric: &str, topic: &str) -> usize {
    metrics.sum(&format!("corelog_broker_topic_{metric}{{topic=\"{topic}\"}}")) as usize
}

/// Messages and bytes in, then messages and bytes out.
fn messages_and_bytes_in_and_out(http: BrokerHttpClient, topic: &str) -> [usize; 4] {
    let metrics = http.metrics();
    ["messages_in", "bytes_in", "messages_out", "bytes_out"]
        .map(|metric| topic_metric_value(&metrics, &format!("{metric}_total"), topic))
}

/// Waits until all partitions of topic 0 are measured, and returns its log size and its size on
/// disk.
fn await_log_and_disk_bytes(http: BrokerHttpClient) -> [usize; 2] {
    let observe = || {
        let metrics = http.metrics();
        ["unmeasured_partitions", "log_bytes", "disk_bytes"]
            .map(|it| topic_metric_value(&metrics, it, "0"))
    };
    let [_, log, disk] = until("measured partitions", observe, |it| it[0] == 0);
    [log, disk]
}

#[test]
fn traffic_counters_survive_a_purge_but_not_a_topic_deletion() {
    let broker = TestBroker::start_with_metrics();
    let mut client = broker.log_in();
    let http = broker.http();
    client.create_test_topic(2, &[]);
    create_topic(&mut client, "idle");
    (0..2).for_each(|partition| client.send_ok(partition, &["a", "b"]));
    assert_ne!(client.send_to(2, &["refused"]).status(), 0);
    let reply = client.query(100, &poll_body(1, PollFrom::First, 1));
    assert_eq!(parse_poll(&reply).messages.len(), 1);
    let sent = 2 * encode_batch(&["a", "b"]).len();
    assert_eq!(await_log_and_disk_bytes(http)[0], sent);
    client.send_ok(0, &["c"]);
    client.execute(PURGE_TOPIC, &encode_topic_path()).expect_ok();
    let one = encode_batch(&["c"]).len();
    assert_eq!(
        messages_and_bytes_in_and_out(http, "0"),
        [5, sent + one, 1, reply.body.len() - POLL_REPLY_HEADER_LEN]
    );
    assert_eq!(
        (messages_and_bytes_in_and_out(http, "1"), messages_and_bytes_in_and_out(http, "other")),
        ([0; 4], [0; 4])
    );
    assert_eq!(await_log_and_disk_bytes(http)[0], 0);

    // Do not scrape the metrics between this send and the re-creation of the topic. The send must
    // not count for the new topic, even if no scrape has seen the deletion.
    client.send_ok(0, &["d"]);
    client.execute(DELETE_TOPIC, &encode_topic_path()).expect_ok();
    create_topic(&mut client, TOPIC);
    client.send_ok(0, &["c"]);
    assert_eq!(messages_and_bytes_in_and_out(http, "0"), [1, one, 0, 0]);
    client.execute(DELETE_TOPIC, &encode_topic_path()).expect_ok();
    assert!(!http.scrape().contains("topic=\"0\""));
}

#[test]
fn topic_names_are_escaped_in_metric_labels() {
    let broker = TestBroker::start_with_metrics();
    let mut client = broker.log_in_with_topic(1, &[]);
    create_topic(&mut client, "a\\\"b\\\\c\n\n\u{1b}é\\");
    let expected = [
        r#"{stream="0",topic="0",stream_name="shop",topic_name="orders"}"#,
        r#"{stream="0",topic="1",stream_name="shop",topic_name="a\\\"b\\\\c\n\n\\u{1b}é\\"}"#,
        r#"{stream="other",topic="other",stream_name="",topic_name=""}"#,
    ];
    let series = broker.http().metrics().0;
    let info = series.keys().filter_map(|it| it.strip_prefix("corelog_broker_topic_info"));
    assert_eq!(Vec::from_iter(info), expected);
}

#[test]
fn topic_size_metrics_match_the_files_and_sealed_segments_are_not_cached_in_memory() {
    let mut broker = TestBroker::start_with_metrics();
    let mut client = broker.log_in_with_topic(1, DURABLE_1_MIB_SEGMENTS);
    let payload = "x".repeat(LARGE_PAYLOAD_BYTES);
    (0..9).for_each(|_| client.send_ok(0, &[&payload]));
    drop(client);
    let check = |broker: &TestBroker| {
        let observe = || {
            let files = segment_paths(&broker.directory().join("data"));
            let on_disk = files.iter().map(|path| fs::metadata(path).unwrap().len() as usize);
            (
                await_log_and_disk_bytes(broker.http()),
                [9 * encode_batch(&[&payload]).len(), on_disk.sum()],
            )
        };
        until("the sizes of the batches and the files", observe, |(found, real)| found == real);
    };
    check(&broker);
    // Only the batch of the third segment is still in memory.
    assert!(broker.http().metric("corelog_cached_bytes") < (4 * LARGE_PAYLOAD_BYTES) as f64);
    broker.restart_with(|config| config.open_lazily = Some(true));
    check(&broker);
}

#[test]
fn only_the_largest_or_busiest_topics_get_their_own_metrics_and_the_rest_are_summed() {
    let broker = TestBroker::start_with(|config| {
        (config.metrics, config.metrics_topics) = ("127.0.0.1:0".parse().ok(), 1);
    });
    let mut client = broker.log_in();
    let http = broker.http();
    client.execute(CREATE_STREAM, &encode_name(STREAM)).expect_ok();
    create_topic(&mut client, "idle");
    create_topic(&mut client, TOPIC);
    let scrape = |listed| {
        let metrics = http.metrics();
        let series = metrics.0.keys().filter(|it| it.starts_with("corelog_broker_topic_"));
        assert_eq!(series.count(), 2 * 8, "one topic and `other`");
        assert_eq!(topic_metric_value(&metrics, "info", listed), 1);
        assert_eq!(metrics.sum("corelog_broker_topics_aggregated"), 2.0, "by size and by traffic");
        metrics
    };
    scrape("0");
    let counts = [&["a", "b"][..], &["c"]].map(|payloads| {
        client.send_ok(0, payloads);
        let metrics = scrape("1");
        ["other", "1"].map(|topic| topic_metric_value(&metrics, "messages_in_total", topic))
    });
    assert_eq!(counts, [[2, 0], [2, 1]]);
}

#[test]
fn evicted_segments_count_in_the_log_bytes_metric_but_not_in_disk_bytes() {
    let dir = temp_dir();
    let launcher =
        launch::broker_launcher(dir.path().join("data")).arg("--tier").arg(dir.path().join("cold"));
    let program = launcher.flags("--metrics 127.0.0.1:0 --tier-local-bytes 0").start();
    let mut client = log_in(&program);
    let payload = "x".repeat(LARGE_PAYLOAD_BYTES);
    client.create_test_topic(1, DURABLE_1_MIB_SEGMENTS);
    (0..9).for_each(|_| client.send_ok(0, &[&payload]));
    let [log, _] = until(
        "one local segment",
        || await_log_and_disk_bytes(program.http()),
        |it| it[1] <= 1 << 20,
    );
    assert_eq!(log, 9 * encode_batch(&[&payload]).len());
}

#[test]
fn the_leader_of_a_cluster_counts_sends_and_polls() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(1);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..1, 0);
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![0], 0));
    let bytes = encode_batch(&[&payload_prefix(0)]).len();
    assert_eq!(
        (
            messages_and_bytes_in_and_out(nodes.http(0), "0"),
            await_log_and_disk_bytes(nodes.http(0))[0]
        ),
        ([1, bytes, 1, bytes], bytes)
    );
}
