//! Getting or creating a topic in one call.

use std::thread;
use std::time::Duration;

use corelog::error::ChangeError;
use corelog::internal::OptionError;
use corelog::{Ack, TopicConfig};

use crate::support::*;

#[test]
fn concurrent_and_repeated_ensure_topic_calls_return_the_same_partitions() {
    let dir = fresh_dir("ensure_race");
    for run in 1..=2 {
        let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 2);
        let catalog = client.catalog();
        thread::scope(|scope| {
            for topic in ["a", "b"].repeat(4) {
                scope.spawn(|| {
                    let ids =
                        catalog.ensure_topic("shop", topic, small_partitions(3)).wait().unwrap();
                    append_one(&client, ids[2], 0, 10, Ack::Written);
                });
            }
        });
        assert_eq!((catalog.streams().len(), catalog.topics("shop").unwrap().len()), (1, 2));
        let last = catalog.partition("shop", "b", 2).unwrap();
        assert_eq!(client.watermarks(last).wait().unwrap().appended(), 4 * run);
    }
}

#[test]
fn ensure_topic_refuses_other_settings_and_creates_nothing_on_failure() {
    let engine = builder(&fresh_dir("ensure_options"), 1).open().unwrap();
    let catalog = engine.client().catalog();
    let ensure = |config: TopicConfig| catalog.ensure_topic("shop", "orders", config).wait();
    ensure(TopicConfig { segment_bytes: 1, ..small_segments_config() }).unwrap_err();
    assert_eq!(catalog.streams(), []);
    let ids = ensure(small_segments_config()).unwrap();
    let before = catalog.topic("shop", "orders");
    let message_expiry = Some(Duration::from_secs(1));
    assert_eq!(ensure(TopicConfig::default()).unwrap(), ids);
    ensure(small_partitions(2)).unwrap_err();
    ensure(TopicConfig { message_expiry, ..small_segments_config() }).unwrap_err();
    for (config, name) in [
        (TopicConfig { segment_bytes: 16 << 20, ..TopicConfig::default() }, "segment_bytes"),
        (TopicConfig { enforce_fsync: true, ..small_segments_config() }, "enforce_fsync"),
        (TopicConfig { verify_reads: false, ..small_segments_config() }, "verify_reads"),
    ] {
        assert!(
            matches!(ensure(config), Err(ChangeError::Option(OptionError::Fixed { key })) if key == name)
        );
    }
    assert_eq!(catalog.topic("shop", "orders"), before);
}
