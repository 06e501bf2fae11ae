//! Backups of a broker that has evicted segments.

use corelog_broker::{Config, back_up, back_up_self_contained};
use corelog_testkit::wait::until;

use super::payload;
use crate::launch::temp_dir;
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, create_test_topic, encode_poll, options_block, parse_poll,
    partition_selector, send,
};
use crate::test_broker::TestBroker;

#[test]
fn backups_report_or_download_evicted_messages_whether_or_not_the_broker_runs() {
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name);
    let untiered = Config::new(path("data"));
    let mut tiered = untiered.clone();
    tiered.tier.location = Some(path("cold").to_str().unwrap().parse().unwrap());
    tiered.tier.local_bytes = 0;
    let start = |source: Config| {
        TestBroker::start_with(move |config| {
            (config.data, config.tier) = (source.data.clone(), source.tier.clone());
        })
    };
    let broker = start(tiered.clone());
    let mut client = broker.log_in();
    create_test_topic(&mut client, 1, &options_block(&[("segment_size", "1MiB")]));
    for offset in 0..60 {
        assert_eq!(send(&mut client, &partition_selector(0), &[&payload(offset)]).status(), 0);
    }
    let first = path("data/streams/0/topics/0/partitions/0/00000000000000000000.log");
    until("evicted", || first.exists(), |exists| !exists);
    let check = |config: &Config, name: &str| {
        let plain = back_up(config, &path(&format!("{name}-plain"))).unwrap();
        assert!(plain.to_string().contains("not included: 52 evicted messages"), "{plain}");
        let whole = back_up_self_contained(config, &path(name)).unwrap().to_string();
        assert!(whole.ends_with(&format!("bytes downloaded: {}", plain.omitted_bytes)), "{whole}");
    };
    check(&untiered, "running");
    drop((client, broker));
    let catalog = std::fs::read(path("cold/catalog")).unwrap();
    check(&tiered, "stopped");
    assert_eq!(std::fs::read(path("cold/catalog")).unwrap(), catalog);
    let error = back_up_self_contained(&untiered, &path("refused")).unwrap_err().to_string();
    assert!(error.contains("retry with --tier"), "{error}");
    for name in ["running", "stopped"] {
        let copy = start(Config::new(path(name)));
        let mut client = copy.log_in();
        for offset in 0..60 {
            let body = encode_poll(&ENCODED_CONSUMER, Some(0), PollFrom::Offset(offset), 1, false);
            assert!(parse_poll(&client.query(100, &body)).messages == [(offset, payload(offset))]);
        }
    }
}
