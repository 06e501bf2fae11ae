//! `Catalog::alter_topic`: typed changes of a topic's name and settings.

use std::time::Duration;

use corelog::error::ChangeError;
use corelog::internal::{Compression, OptionError, TopicUpdate};
use corelog::{Client, TopicConfig};

use crate::support::*;

const HOUR: Duration = Duration::from_secs(3_600);

fn name_and_config(client: &Client) -> (String, TopicConfig) {
    let topic = client.catalog().topic(0, 0).unwrap();
    (topic.name.to_string(), topic.options.config().clone())
}

fn alter_topic(client: &Client, update: TopicUpdate) -> Result<(u32, u32), ChangeError> {
    client.catalog().alter_topic(0, 0, update).wait()
}

#[test]
fn an_update_changes_only_what_it_sets_and_is_durable() {
    let dir = fresh_dir("alter_topic");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    alter_topic(&client, TopicUpdate::new().message_expiry(HOUR).max_topic_size(4 << 20)).unwrap();
    let mut config = TopicConfig {
        message_expiry: Some(HOUR),
        max_topic_size: Some(4 << 20),
        ..small_segments_config()
    };
    assert_eq!(name_and_config(&client), ("0".into(), config.clone()));

    let update = TopicUpdate::new().name("orders").compression_algorithm(Compression::Gzip);
    alter_topic(&client, update.message_expiry(None)).unwrap();
    alter_topic(&client, TopicUpdate::new()).unwrap();
    engine.close_blocking().unwrap();
    let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    (config.message_expiry, config.compression_algorithm) = (None, Compression::Gzip);
    assert_eq!(name_and_config(&client), ("orders".into(), config));
    alter_topic(&client, TopicUpdate::new().max_topic_size(None)).unwrap();
    assert_eq!(name_and_config(&client).1.max_topic_size, None);
}

#[test]
fn an_invalid_update_changes_nothing() {
    let (_engine, client) =
        open_with_topic(&fresh_dir("alter_invalid"), 1, small_segments_config());
    let renamed = || TopicUpdate::new().name("other");
    for expiry in [Duration::ZERO, Duration::from_nanos(1_500), Duration::MAX] {
        let error = alter_topic(&client, renamed().message_expiry(expiry)).unwrap_err();
        assert!(matches!(error, ChangeError::Option(OptionError::Value { .. })), "{error}");
    }
    for bytes in [0, (1 << 20) - 1] {
        let error = alter_topic(&client, renamed().max_topic_size(bytes)).unwrap_err();
        assert!(matches!(error, ChangeError::Option(OptionError::TopicSize { .. })), "{error}");
    }
    let missing = client.catalog().alter_topic(0, "missing", renamed()).wait();
    assert!(matches!(missing, Err(ChangeError::Unknown { .. })));
    assert_eq!(name_and_config(&client), ("0".into(), small_segments_config()));
}
